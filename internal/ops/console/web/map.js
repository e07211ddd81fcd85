// The shards as a picture: one cell each, in a block for each group.

import {h, show} from './dom.js';
import {bytes, count, many, perSecond} from './format.js';
import {all, configGroup, hottest, isUnknown, nodeName, trouble} from './state.js';
import {onSchemeChange} from './colours.js';
import {keyView, rates} from './hot.js';
import {layout} from './layout.js';
import {legend} from './legend.js';
import {clear, isBroken, paint} from './paint.js';
import {measure, shardBytes} from './usage.js';

export const shows = ['shards', 'groups', 'loads', 'rates', 'queue', 'nodes', 'outdated'];

const movesMax = 100; // moves shown in the map

const cells = document.querySelector('#cells');
const names = document.querySelector('#names');
const tip = document.querySelector('#tip');
const mark = document.querySelector('#mark');

let state, blocks = [], places = new Map(), colourBy = 'load', chosen;
let groupsPlaced = 0;
let owners = {}; // the group of each shard, when they were placed last

export function start(open) {
  const repaint = () => state && draw(state, new Set(['size']));
  for (const input of document.querySelectorAll('[name=colour]')) {
    input.addEventListener('change', () => {
      colourBy = input.value;
      if (colourBy === 'size' && !shardBytes()) measure();
      repaint();
    });
  }
  onSchemeChange(repaint);
  cells.addEventListener('pointermove', event => choose(shardAt(event)));
  cells.addEventListener('pointerleave', () => choose(undefined));
  cells.addEventListener('blur', () => choose(undefined));
  cells.addEventListener('click', event => {
    const shard = shardAt(event);
    if (shard !== undefined) open(`shard=${shard}`);
  });
  cells.addEventListener('keydown', event => {
    if (event.key === 'Enter' && chosen !== undefined) open(`shard=${chosen}`);
    const next = state && step(event.key);
    if (next === undefined) return;
    event.preventDefault();
    choose(next);
  });
}

export function draw(next, changed) {
  state = next;
  legend(colourBy); // It comes first, because the cells get the room that it leaves.
  const groups = Object.keys(state.groups).length;
  if (changed.has('shards') || changed.has('size') || groups !== groupsPlaced) {
    const before = places;
    place();
    groupsPlaced = groups;
    animateMoves(before);
  }
  paint(state, places, colourBy);
  label();
  choose(places.has(chosen) ? chosen : undefined);
}

// place finds a place for each shard.
function place() {
  const [width, height] = [cells.clientWidth, cells.clientHeight];
  const groups = new Map(all(state.groups).filter(group => group.id !== configGroup).map(group => [group.id, []]));
  for (const [shard, group] of Object.entries(state.shards)) {
    if (!groups.has(group)) groups.set(group, []);
    groups.get(group).push(Number(shard));
  }
  blocks = layout([...groups].map(([group, shards]) => ({group, shards})), width, height);
  places = new Map();
  for (const {shards, x, y, columns, step} of blocks) {
    for (const [i, shard] of shards.entries()) places.set(shard, {x: x + (i % columns) * step, y: y + Math.floor(i / columns) * step, size: step});
  }
  clear(width, height);
}

// label names the blocks, and marks the shards that move.
function label() {
  const queue = state.outdated.queue ? {} : state.queue;
  const moving = (queue.copies ?? []).filter(copy => copy.stage === 'running' && places.has(copy.shard));
  const named = blocks.filter(block => block.group);
  show(names,
    named.map(block => h('p', {'data-key': `group ${block.group}`, class: isBroken(state.groups[block.group]) ? 'broken' : ''},
      h('b', {}, `group ${block.group}`), ' ', caption(block, moving))),
    moving.slice(0, movesMax).map(move => h('i', {'data-key': `move ${move.shard}`, class: 'mover'})));
  const [labels, movers] = [names.querySelectorAll('p'), names.querySelectorAll('i')];
  for (const [i, {x, y, width}] of named.entries()) put(labels[i], {x, y: y - 21}, width);
  for (const [i, node] of movers.entries()) cover(node, places.get(moving[i].shard));
  const [top] = hottest(state, 1);
  show(document.querySelector('#map-says'),
    !isUnknown(state, 'status') && (places.size ? `${many(places.size, 'shard')} in ${many(groupsPlaced - 1, 'group')}` : 'none yet'),
    queue.shards?.running > 0 && `, ${count(queue.shards.running)} moving`,
    top && [', the hottest is ', h('button', {type: 'button', class: 'subject', 'data-why': `shard=${top.id}`}, `shard ${top.id}`)]);
}

function caption({group, shards}, moving) {
  if (isBroken(state.groups[group])) return trouble(state.groups[group]).text;
  const requests = state.rates[group];
  const coming = moving.filter(move => move.group === group && state.shards[move.shard] !== group).map(move => move.shard);
  return [requests ? `${perSecond(requests)}/s` : shards.length ? 'idle' : 'no shards yet', coming.length > 0 && h('span', {class: 'coming'}, ` ← ${coming.slice(0, 5).join(', ')}`)];
}

function put(node, {x, y}, width) {
  node.style.transform = `translate(${x}px, ${y}px)`;
  if (width) node.style.width = `${width}px`;
}

function cover(node, {x, y, size}) {
  put(node, {x, y}, Math.max(4, size - 2));
  node.style.height = node.style.width;
}

// animateMoves shows shards on their way from the place in the old group to that in the new one.
function animateMoves(before) {
  const travelled = [...places.keys()].filter(shard => before.has(shard) && owners[shard] !== state.shards[shard]);
  owners = {...state.shards};
  if (matchMedia('(prefers-reduced-motion: reduce)').matches) return;
  for (const shard of travelled.slice(0, movesMax)) {
    const travelling = h('i', {class: 'travelling'});
    cover(travelling, places.get(shard));
    cells.append(travelling);
    const way = [before.get(shard), places.get(shard)].map(({x, y}) => ({transform: `translate(${x}px, ${y}px)`}));
    travelling.animate(way, {duration: 900, easing: 'ease-in-out'}).onfinish = () => travelling.remove();
  }
}

function shardAt(event) {
  const {left, top} = cells.getBoundingClientRect();
  return at(event.clientX - left, event.clientY - top);
}

function at(x, y) {
  for (const block of blocks) {
    const [column, row] = [Math.floor((x - block.x) / block.step), Math.floor((y - block.y) / block.step)];
    if (column >= 0 && column < block.columns && row >= 0 && row * block.columns + column < block.shards.length) return block.shards[row * block.columns + column];
  }
}

// step returns the shard that an arrow key leads to.
function step(key) {
  if (!/^(Arrow|Home|End)/.test(key)) return;
  const order = [...places.keys()];
  if (chosen === undefined || key === 'Home') return order[0];
  if (key === 'End') return order.at(-1);
  if (key === 'ArrowLeft') return order[order.indexOf(chosen) - 1] ?? chosen;
  if (key === 'ArrowRight') return order[order.indexOf(chosen) + 1] ?? chosen;
  const {x, y, size} = places.get(chosen);
  const down = key === 'ArrowDown' ? size : -size;
  for (let next = y + size / 2 + down; next >= 0 && next <= cells.clientHeight; next += down) {
    const found = at(x + size / 2, next);
    if (found !== undefined) return found;
  }
  return chosen;
}

// choose tells what a shard is, next to its cell.
function choose(shard) {
  chosen = shard;
  tip.hidden = mark.hidden = shard === undefined;
  if (tip.hidden) return;
  const {x, y, size} = places.get(shard);
  const id = state.shards[shard];
  const leader = state.groups[id]?.leader;
  const load = state.loads[shard];
  show(tip,
    h('p', {}, h('b', {}, `shard ${shard}`), ` in group ${id}${leader ? `, led by ${nodeName(state, leader)}` : ''}`),
    h('p', {}, rates(state, shard)),
    shardBytes()?.[shard] >= 0 && h('p', {}, `about ${bytes(shardBytes()[shard])} when usage was measured`),
    (load?.keys ?? []).slice(0, 3).map(keyView),
    h('p', {class: 'calm'}, 'Click or Enter: why is it there?'));
  const left = Math.min(x, Math.max(0, cells.clientWidth - tip.offsetWidth));
  const fits = y + size + tip.offsetHeight < cells.clientHeight + 40;
  put(tip, {x: left, y: fits ? y + size + 6 : y - tip.offsetHeight - 6});
  cover(mark, places.get(shard));
}

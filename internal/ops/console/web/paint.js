// Paints the cells of the shard map. Only cells whose colour has changed are painted again.

import {broken, heat, levels, ofGroup} from './colours.js';
import {trouble, weights} from './state.js';
import {shardBytes} from './usage.js';

const numbered = 21; // cells of this size have room for the number of a shard
const small = 6; // cells of this size are painted larger if they matter, so that one sees them

const canvas = document.querySelector('#cells canvas');
let painted = new Map(); // the colour of each shard
let enlarged = []; // shards that were painted larger than their cells

// clear makes an empty canvas of this size.
export function clear(width, height) {
  canvas.width = Math.round(width * devicePixelRatio);
  canvas.height = Math.round(height * devicePixelRatio);
  painted = new Map();
  enlarged = [];
}

// paint colours the places of the shards by their load, size or group.
export function paint(state, places, colourBy) {
  const pen = canvas.getContext('2d');
  pen.setTransform(devicePixelRatio, 0, 0, devicePixelRatio, 0, 0);
  pen.textAlign = 'center';
  pen.textBaseline = 'middle';
  const colourOf = colourBy === 'group' ? colourByGroup(state) : colourByAmount(state, colourBy === 'load' ? weights(state) : sizes());
  if (enlarged.some(shard => !colourOf(shard).highlight)) clearAgain(pen);
  const highlights = [];
  for (const [shard, place] of places) {
    const colour = colourOf(shard);
    if (colour.highlight && place.size < small) highlights.push([shard, place, colour]);
    else if (painted.get(shard) !== colour.fill) cell(pen, shard, place, colour);
  }
  for (const [shard, {x, y, size}, {fill}] of highlights.sort((a, b) => a[2].highlight - b[2].highlight)) {
    pen.fillStyle = fill;
    pen.fillRect(x - 1, y - 1, size + 2, size + 2);
    painted.set(shard, fill);
  }
  enlarged = highlights.map(([shard]) => shard);
}

// clearAgain has all cells painted again, because one that was enlarged covers parts of others.
function clearAgain(pen) {
  pen.clearRect(0, 0, canvas.width, canvas.height);
  painted = new Map();
}

function cell(pen, shard, {x, y, size}, {fill, ink}) {
  const edge = size > small ? 2 : size > 3 ? 1 : 0;
  const [left, top] = [Math.round(x), Math.round(y)];
  const [width, height] = [Math.round(x + size) - left - edge, Math.round(y + size) - top - edge];
  pen.fillStyle = fill;
  pen.fillRect(left, top, width, height);
  painted.set(shard, fill);
  if (size < numbered) return;
  pen.font = `${Math.min(12, size / 2.4)}px Inter, system-ui, sans-serif`;
  pen.fillStyle = ink;
  pen.fillText(shard, left + width / 2, top + height / 2 + 1);
}

function colourByGroup(state) {
  const colours = new Map();
  return shard => {
    const id = state.shards[shard];
    if (!colours.has(id)) colours.set(id, isBroken(state.groups[id]) ? broken() : ofGroup(id));
    return colours.get(id);
  };
}

const sizes = () => (shardBytes() ?? []).map(size => Math.max(0, size));

// colourByAmount colours by the load or the size of each shard. It shows groups that do not serve as broken, too.
function colourByAmount(state, all) {
  const bad = new Set(Object.keys(state.groups).filter(id => isBroken(state.groups[id])).map(Number));
  const alarm = broken();
  const top = scale(all);
  const heats = Array.from({length: levels + 1}, (_, level) => heat(level));
  return shard => {
    if (bad.has(state.shards[shard])) return alarm;
    return heats[Math.min(levels, Math.ceil(levels * Math.sqrt((all[shard] ?? 0) / top)))];
  };
}

export const isBroken = group => group !== undefined && trouble(group).rank > 1;

// scale returns the load or size of the strongest colour: that of the top shard, but only if it stands out. Steps keep
// the picture calm.
function scale(loads) {
  let sum = 0, hottest = 0, n = 0;
  for (const load of loads) {
    sum += load;
    hottest = Math.max(hottest, load);
    if (load) n++;
  }
  return 2 ** Math.ceil(Math.log2(Math.max(hottest, 8 * sum / Math.max(1, n), 10)));
}

// The shards that cost the most, and their hottest keys.

import {h, show} from './dom.js';
import {brief, bytes, many, plain} from './format.js';
import {hottest, operationMicros, weight} from './state.js';

export const shows = ['loads', 'shards'];

const shown = 20;

export function draw(state) {
  const top = hottest(state, shown);
  show(document.querySelector('#hot .body'), top.length
    ? h('ol', {}, top.map(shard => view(state, shard, top[0].weight)))
    : h('p', {class: 'calm'}, 'No shard has requests.'));
}

function view(state, {id, load}, most) {
  const bar = h('progress', {max: 100, value: Math.ceil(100 * weight(load) / most), 'aria-hidden': 'true'});
  return h('li', {'data-key': id},
    h('button', {type: 'button', class: 'subject', 'data-why': `shard=${id}`}, `shard ${id}`), ' ',
    h('span', {class: 'place'}, `group ${state.shards[id]}`), ' ',
    h('span', {class: 'rate'}, rates(load)), bar,
    (load.keys ?? []).slice(0, 3).map(keyView));
}

// rates says how many requests a shard has, and what they cost if that is much.
export function rates(load) {
  if (!load) return 'no requests';
  const parts = [load.reads && `${brief(load.reads)} reads/s`, load.writes && `${brief(load.writes)} writes/s`].filter(Boolean);
  const percent = Math.floor(weight(load) * operationMicros / 1e4);
  if (percent) parts.push(`${percent}% CPU`);
  return parts.join(', ') || `${bytes(load.bytes)}/s`;
}

// keyView shows a hot key. Its name may be anything, so it stands apart from the text around it.
export const keyView = key => h('p', {class: 'key'},
  key.name === undefined ? h('span', {class: 'calm'}, 'one key') : h('bdi', {title: plain(key.name)}, plain(key.name)), ' ',
  h('span', {}, `${key.share}%${key.type ? ` ${key.type}` : ''}${key.size ? `, ${key.type === 'string' ? bytes(key.size) : many(key.size, 'element')}` : ''}`));

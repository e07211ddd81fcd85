// The shards that cost the most, and their hottest keys.

import {h, show} from './dom.js';
import {brief, bytes, many} from './format.js';
import {hottest, isUnknown, operationMicros, weight} from './state.js';
import {isBroken} from './paint.js';

export const shows = ['loads', 'rates', 'shards', 'groups', 'outdated'];

const shown = 20;

export function draw(state) {
  const top = hottest(state, shown);
  const broken = Object.values(state.groups).filter(group => group.shards > 0 && isBroken(group)).length;
  const calm = Object.keys(state.rates).length > 0 ? 'Each shard has less than one request a second.' : 'No shard has requests.';
  show(document.querySelector('#hot .body'),
    broken > 0 && h('p', {class: 'missing'}, `The load of ${many(broken, 'group')} without a leader is unknown.`),
    top.length ? h('ol', {}, top.map(shard => view(state, shard, top[0].weight))) : !broken && !isUnknown(state, 'status') && h('p', {class: 'calm'}, calm));
}

function view(state, {id, load}, most) {
  const bar = h('progress', {max: 100, value: Math.ceil(100 * weight(load) / most), 'aria-hidden': 'true'});
  return h('li', {'data-key': id},
    h('button', {type: 'button', class: 'subject', 'data-why': `shard=${id}`}, `shard ${id}`), ' ',
    h('span', {class: 'place'}, `group ${state.shards[id]}`), ' ',
    h('span', {class: 'rate'}, rates(state, id)), bar,
    (load.keys ?? []).slice(0, 3).map(keyView));
}

// rates says how many requests a shard has, and what they cost if that is much.
export function rates(state, shard) {
  const load = state.loads[shard], group = state.shards[shard], few = 'less than 1 request/s';
  if (!load) return isBroken(state.groups[group]) ? 'load unknown' : state.rates[group] ? few : 'no requests';
  const parts = [load.reads && rate(load.reads, 'read'), load.writes && rate(load.writes, 'write')].filter(Boolean);
  const percent = Math.floor(weight(load) * operationMicros / 1e4);
  if (percent) parts.push(`${percent}% CPU`);
  return parts.join(', ') || few;
}

const rate = (n, noun) => `${brief(n)} ${noun}${n === 1 ? '' : 's'}/s`;

// keyView shows a hot key. Its name may be anything, so it stands apart from the text around it.
export const keyView = key => h('p', {class: 'key'},
  key.name === undefined ? h('span', {class: 'calm'}, 'one key') : h('bdi', {title: key.name}, key.name), ' ',
  key.database && [h('span', {}, `in database ${key.database}`), ' '],
  h('span', {}, `${key.share}%${key.type ? ` ${key.type}` : ''}${key.size ? `, ${key.type === 'string' ? bytes(key.size) : many(key.size, 'element')}` : ''}`));

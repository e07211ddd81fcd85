// Moves of shards: those under way with their progress, and the last ones that ended.

import {h, show} from './dom.js';
import {ago, bytes, micros, span} from './format.js';
import {all, problemOf, underWay} from './state.js';
import {command} from './copy.js';
import {sign} from './signs.js';

export const shows = ['moves', 'health', 'now'];

const shown = 50;

export function draw(state) {
  const moves = all(state.moves).map(move => ({...move, problem: problemOf(state, 'move', move.id)}));
  moves.sort((a, b) => rank(b) - rank(a) || b.id - a.id);
  const going = moves.filter(underWay).length;
  show(document.querySelector('#moves-say'), going ? `${going} under way` : 'none under way');
  show(document.querySelector('#moves .body'), moves.length
    ? h('ol', {}, moves.slice(0, shown).map(move => view(state, move)))
    : h('p', {class: 'calm'}, 'Shards move when groups are added or removed, or when one has far more load than the others.'));
}

const rank = move => move.problem ? 2 : underWay(move) ? 1 : 0;

function view(state, move) {
  return h('li', {'data-key': move.id, class: move.phase},
    h('p', {}, sign(level(move)),
      h('button', {type: 'button', class: 'subject', 'data-why': `shard=${move.shard}`}, `shard ${move.shard}`), ' ',
      h('span', {}, `group ${move.from} → ${move.to}`), ' ',
      h('span', {class: 'when'}, underWay(move) ? span(state.now - move.started) : ago(move.ended, state.now))),
    underWay(move) && h('progress', {max: 100, value: move.percent < 0 ? undefined : move.percent, 'aria-label': `shard ${move.shard} copied`}),
    h('p', {class: 'outcome'}, outcome(move)),
    move.problem?.command && command(move.problem.command),
    h('p', {class: 'reason'}, move.reason));
}

function level(move) {
  if (move.problem) return move.problem.level;
  if (underWay(move)) return 'moving';
  return move.phase === 'failed' ? 'warning' : 'ok';
}

// outcome says how far a move is, or how it ended.
export function outcome(move) {
  const stuck = move.problem ? 'stuck: ' : '';
  if (underWay(move)) return stuck + (move.waiting ? `waits for ${move.waiting}` : phases[move.phase]?.(move) ?? move.phase);
  const facts = [move.pause > 0 && `paused ${micros(move.pause)}`, move.verified && 'both copies had the same digest'].filter(Boolean);
  return [endings[move.phase] ?? move.phase, ...facts].join(', ');
}

const phases = {
  planned: () => 'will begin soon',
  importing: move => copied(move),
  'catching-up': () => 'copied, gets the latest writes',
  'handing-off': () => 'changes its group',
  verifying: () => 'served by the new group, compares both copies',
};

const copied = move => [move.percent >= 0 && `${move.percent}%`, move.bytes && `of ${bytes(move.bytes)}`, 'copied'].filter(Boolean).join(' ');

const endings = {done: 'moved', cancelled: 'cancelled', failed: 'failed'};

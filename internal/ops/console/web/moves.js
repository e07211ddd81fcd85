// The queue of all copies, of shards and of replicas, and the last moves that ended.

import {h, show} from './dom.js';
import {ago, bytes, count, micros, span} from './format.js';
import {all, inStage, isUnknown, nodeName, problemOf, underWay} from './state.js';
import {command} from './copy.js';
import {sign} from './signs.js';

export const shows = ['moves', 'queue', 'nodes', 'health', 'now', 'outdated'];

const endedMax = 10; // A long list would keep a finger from scrolling the page.

const titles = {running: 'Running', waiting: 'Waiting', forecast: 'Forecast'};

export function draw(state) {
  const {queue} = state, copies = (queue.copies ?? []).map(copy => ({...copy, problem: copy.move && problemOf(state, 'move', copy.move)}));
  const queued = new Set(copies.map(copy => copy.move));
  const ended = all(state.moves).filter(move => !underWay(move) && !queued.has(move.id)).map(move => ({...move, problem: problemOf(state, 'move', move.id)}));
  ended.sort((a, b) => troubleFirst(a, b) || b.id - a.id);
  show(document.querySelector('#moves-say'), queue.pause && h('b', {}, 'paused, '), queue.text ?? (!state.outdated.queue && 'none under way'));
  show(document.querySelector('#moves .body'),
    (queue.waits ?? []).map(text => h('p', {class: 'calm'}, text)),
    Object.keys(titles).map(stage => stageView(state, stage, copies.filter(copy => copy.stage === stage).sort(troubleFirst))),
    ended.length > 0 && part('ended', 'Ended', [ended.slice(0, endedMax).map(move => endedView(state, move)),
      ended.length > endedMax && h('li', {'data-key': 'more'}, h('p', {class: 'calm'}, 'For earlier ones:'), command('flotilla move list'))]),
    !queue.text && !ended.length && !isUnknown(state, 'queue') && h('p', {class: 'calm'}, 'Shards and replicas move when nodes join or leave, or when a group has far more load than the others.'));
}

const troubleFirst = (a, b) => Boolean(b.problem) - Boolean(a.problem);

const part = (key, title, items) => h('div', {'data-key': key, class: key}, h('h3', {}, title), h('ol', {}, items));

function stageView(state, stage, copies) {
  const total = inStage(state, stage), hidden = total - copies.length;
  return total > 0 && part(stage, [titles[stage], ' ', h('span', {class: 'calm'}, count(total), stage === 'forecast' && ', if nothing changes')], [
    copies.map((copy, i) => copyView(state, copy, i)),
    hidden > 0 && h('li', {'data-key': 'more'}, h('p', {class: 'calm'}, `And ${count(hidden)} more`), command('flotilla move list'))]);
}

const subject = (kind, id) => h('button', {type: 'button', class: 'subject', 'data-why': `${kind}=${id}`}, `${kind} ${id}`);

// copyView shows a copy in the queue. The argument position tells apart the replicas of a group that have no node yet.
function copyView(state, copy, position) {
  const isShard = 'shard' in copy, isRunning = copy.stage === 'running', move = isRunning && state.moves[copy.move];
  const level = copy.problem?.level ?? (isRunning ? 'moving' : copy.stage);
  const facts = [copy.urgency, move ? span(state.now - move.started) : copy.bytes && `${bytes(copy.bytes)} on disk`].filter(Boolean);
  const percent = move ? move.percent : copy.received < copy.bytes ? Math.floor(100 * copy.received / copy.bytes) : -1;
  return h('li', {'data-key': isShard ? `shard ${copy.shard}` : `group ${copy.group} ${copy.node ?? `#${position}`}`},
    h('p', {}, sign(level),
      isShard
        ? [subject('shard', copy.shard), ' ', h('span', {}, `group ${copy.from} → ${copy.group}`)]
        : [subject('group', copy.group), ' ', h('span', {}, 'new replica', copy.node && ` → ${nodeName(state, copy.node)}`)],
      ' ', h('span', {class: 'when'}, facts.join(', '))),
    isRunning && h('progress', {max: 100, value: percent < 0 ? undefined : percent, 'aria-label': 'Copied so far'}),
    copy.waiting && h('p', {class: 'outcome'}, `waits for ${copy.waiting}`),
    move ? h('p', {class: 'outcome'}, outcome({...move, problem: copy.problem})) : copy.received && h('p', {class: 'outcome'}, `${bytes(copy.received)} copied`),
    copy.problem?.command && command(copy.problem.command),
    move && h('p', {class: 'reason'}, move.reason));
}

function endedView(state, move) {
  return h('li', {'data-key': move.id, class: move.phase},
    h('p', {}, sign(move.problem?.level ?? {failed: 'warning', cancelled: 'cancelled'}[move.phase] ?? 'ok'),
      subject('shard', move.shard), ' ', h('span', {}, `group ${move.from} → ${move.to}`), ' ', h('span', {class: 'when'}, ago(move.ended, state.now))),
    h('p', {class: 'outcome'}, outcome(move)),
    move.problem?.command && command(move.problem.command),
    h('p', {class: 'reason'}, move.reason));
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

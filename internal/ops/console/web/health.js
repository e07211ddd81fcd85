// The top of the page: how the cluster is, in words, and whether the page still hears from it.

import {h, show} from './dom.js';
import {ago, many, moment, span, time} from './format.js';
import {all, outdated, shardCount} from './state.js';
import {command} from './copy.js';
import {deed, named} from './events.js';
import {sign} from './signs.js';

export const shows = ['via', 'version', 'health', 'nodes', 'groups', 'shards', 'moves', 'queue', 'events', 'now', 'outdated', 'lost'];

export function draw(state) {
  const {health} = state;
  show(document.querySelector('#via'), 'from ', h('b', {}, state.via), h('span', {id: 'version'}, `, version ${state.version}`));
  if (state.lost) return;
  headline(health.level, titles[health.level] ?? titles.warning, health.summary);
  const problems = health.problems ?? [];
  show(document.querySelector('#problems'),
    holds(state),
    (health.drains ?? []).map((text, i) => h('div', {'data-key': `drain ${i}`, class: 'hold'}, h('p', {}, sign(state.queue.pause || state.queue.cancellation ? 'paused' : 'moving'), text))),
    (health.progress || state.queue.text && !outdated(state, 'queue')) && progressView(state),
    problems.length ? h('ul', {'data-key': 'problems'}, problems.map(problem => problemView(state, problem))) : !outdated(state, 'status') && h('p', {}, inventory(state)),
    health.verified && h('p', {'data-key': 'verified'}, health.verified),
    h('ul', {'data-key': 'lately', class: 'lately'}, lately(state)));
}

function headline(level, title, text) {
  document.body.dataset.level = level;
  document.title = title;
  show(document.querySelector('#summary'), sign(level), h('span', {}, text));
}

const titles = {ok: 'Flotilla: healthy', warning: 'Flotilla: warning', problem: 'Flotilla: problem'};

// progressView shows the line of progress. Before anything is copied, it shows only what the queue has.
function progressView({health: {progress}, queue}) {
  return h('div', {'data-key': 'progress', id: 'progress'},
    h('p', {}, sign(queue.pause ? 'paused' : 'moving'), progress?.text ?? `To copy ${queue.text}`),
    progress && h('progress', {max: 100, value: progress.percent >= 0 && progress.percent, 'aria-label': 'Copied so far'}));
}

// holds says that an operator has paused or cancelled the copies, and until when.
function holds({queue: {pause, cancellation}, now}) {
  const view = (verb, {since, until, user}) => h('div', {'data-key': verb, class: 'hold'},
    h('p', {}, sign('paused'), h('b', {}, `Moves are ${verb}`),
      until ? ` for another ${span(until - now)}.` : ' until an operator resumes them.',
      ` Since ${moment(since, now)}${user ? `, by the user ${user}` : ''}. Repairs continue.`),
    command('flotilla move resume'));
  return [pause && view('paused', pause), cancellation && view('cancelled', cancellation)];
}

function problemView(state, problem) {
  const why = subject(state, problem);
  return h('li', {'data-key': (problem.node || problem.group) && problem.command || problem.text}, sign(problem.level), h('div', {},
    h('p', {}, problem.text, ' ', why && h('button', {type: 'button', class: 'why', 'data-why': why, 'aria-label': `Why? ${problem.text}`}, 'why?')),
    problem.command && command(problem.command)));
}

function subject(state, {node, group, move}) {
  if (move && state.moves[move]) return `shard=${state.moves[move].shard}`;
  if (group) return `group=${group}`;
  return node && `node=${node}`;
}

// lately has the last decisions.
function lately(state) {
  const decisions = all(state.events).filter(event => event.decision && !event.kind.endsWith('-done'));
  return decisions.slice(-3).reverse().map(event => h('li', {'data-key': event.id},
    h('time', {}, ago(event.time, state.now)), h('p', {}, h('b', {}, named(event)), ` ${deed(event.kind)}: ${event.reason} `,
      h('button', {type: 'button', class: 'why', 'data-why': `decision=${event.decision}`, 'aria-label': `Why? ${event.subject}, ${event.reason}`}, 'why?'))));
}

// inventory says what there is, if nothing is wrong.
function inventory(state) {
  if (shardCount(state) === 0) return 'Groups and shards are created when enough nodes are up.';
  const nodes = all(state.nodes).filter(node => node.state !== 'removed');
  const zones = new Set(nodes.map(node => node.zone).filter(Boolean)).size;
  const groups = Object.keys(state.groups).length - 1; // the config group does not count
  return [
    many(nodes.length, 'node'), zones > 1 && ` in ${many(zones, 'zone')}`, ', ', many(groups, 'group'), ', ',
    many(shardCount(state), 'shard'), state.queue.text || state.health.progress || outdated(state, 'queue') ? '.' : '. Nothing is moving.',
  ].filter(Boolean).join('');
}

// lost says that the node does not answer since a time, or, with 0, that it is back.
export function lost(since, latest) {
  const banner = document.querySelector('#lost');
  document.body.classList.toggle('lost', since > 0);
  show(document.querySelector('#feed'), since ? 'Not connected' : 'Live');
  banner.hidden = !since;
  if (!since) return;
  const via = latest?.via;
  headline('problem', 'Flotilla: not connected', `${via ?? 'The node'} does not answer, so the health of the cluster is unknown.`);
  show(document.querySelector('#problems'));
  const others = all(latest?.nodes ?? {}).filter(node => node.state === 'up' && node.http && node.name !== via);
  show(banner,
    h('p', {}, h('b', {}, via ? `${via} has not answered since ${time(since)}.` : 'The node does not answer.'), ' ',
      latest && 'You see the cluster as it was then. ', 'This page tries again every few seconds.'),
    others.length && h('p', {}, 'Ask another node: ', others.slice(0, 5).map(node => [pageOf(node), ' '])));
}

// pageOf links to the page that another node serves.
export const pageOf = node => h('a', {href: `${location.protocol}//${node.http}/`, rel: 'noreferrer'}, node.name);

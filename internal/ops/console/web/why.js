// Tells what the cluster knows about one shard, group, node or decision: how it is now, and why.

import {h, show} from './dom.js';
import {ago, count, many, moment, time} from './format.js';
import {all, configGroup, nodeName, trouble, underWay} from './state.js';
import {age} from './ages.js';
import {ask} from './ask.js';
import {command} from './copy.js';
import {condition} from './nodes.js';
import {outcome} from './moves.js';
import {keyView, rates} from './hot.js';
import {isBroken} from './paint.js';
import * as panel from './panel.js';

export const shows = ['nodes', 'groups', 'shards', 'loads', 'moves', 'queue', 'events', 'outdated', 'lost', 'now'];

// An explanation costs the cluster a round of reports. So it is fetched again only if its subject has changed, and after a pause.
const pause = 5e3;

let about, latest;

export function start() {
  panel.start(() => { about = undefined; });
  panel.element.addEventListener('click', event => { if (event.target.closest('.again')) refresh(about); });
}

// open shows a subject such as "shard=7". key is set if the subject is the shard of a key that somebody has looked up.
export function open(subject, state, key) {
  const [kind, id] = subject.split('=');
  about = {kind, id: Number(id), key};
  panel.open();
  draw(state);
  panel.element.querySelector('h2').focus();
}

async function refresh(subject) {
  if (subject.isAsking) return;
  const basis = basisOf(latest, subject);
  subject.isAsking = true;
  const answer = await ask(`why?${subject.kind}=${subject.id}`);
  Object.assign(subject, {isAsking: false, basis, answer, answeredAt: Date.now()});
  draw();
}

// basisOf sums up what an explanation depends on. After a change of its details, the explanation is old. After a change of its
// essence, it would contradict the rest of the panel.
function basisOf(state, {kind, id}) {
  const node = state.nodes[id], group = state.groups[kind === 'shard' ? state.shards[id] : id];
  const essence = {node: node?.state, group: group?.leader, shard: state.shards[id]}[kind];
  const details = {node: [node?.silent, node?.usage?.started, node?.leaders, node?.replicas], group: group?.replicas?.map(({node, role}) => [node, role, state.nodes[node]?.state])}[kind];
  const lastEvent = all(state.events).findLast(event => event.subject === `${kind} ${id}`);
  return {essence, details: JSON.stringify([essence, details, lastEvent?.id, Boolean(state.groups[configGroup]?.leader)])};
}

export function draw(state = latest) {
  latest = state;
  if (!about) return;
  const {kind, id, key} = about;
  const basis = basisOf(state, about);
  if (state.lost && about.answer?.error) about.basis = undefined;
  if (about.basis?.details !== basis.details && !state.lost && Date.now() - (about.answeredAt ?? 0) >= pause) refresh(about);
  const isCurrent = about.basis && about.basis.essence === basis.essence;
  const title = key ? ['Key ', h('bdi', {}, key.key)] : kind === 'node' ? nodeName(state, id) : `${kind[0].toUpperCase()}${kind.slice(1)} ${id}`;
  show(panel.element,
    h('div', {class: 'head'}, h('h2', {id: 'why-title', tabindex: -1}, title), h('button', {type: 'button', class: 'close'}, 'Close')),
    h('div', {class: 'body'},
      h('p', {class: 'age'}, age(state, 'status')),
      key && keyLocation(state, key),
      now[kind]?.(state, id),
      h('h3', {}, 'Why'),
      isCurrent ? answerView(state, about) : h('p', {class: 'calm'}, state.lost ? 'Unknown' : 'Asking the cluster'),
      h('p', {class: 'calm'}, 'The same in a terminal:'), command(`flotilla explain ${kind} ${id}`)));
}

const answerView = (state, {answer, answeredAt}) => [
  answer.error ? h('p', {role: 'alert'}, answer.error) : explanation(state, answer),
  h('p', {class: 'calm'}, `Asked at ${time(answeredAt)}. `, h('button', {type: 'button', class: 'again why'}, 'Ask again'))];

const link = (kind, id) => h('button', {type: 'button', class: 'subject', 'data-why': `${kind}=${id}`}, `${kind} ${id}`);

// keyLocation says where a key belongs. For a name that is a number, it also offers what else has that number.
function keyLocation(state, {key, shards}) {
  const namesakes = /^\d+$/.test(key) ? ['shard', 'group', 'node'].filter(kind => key in state[`${kind}s`]) : [];
  return [
    h('p', {}, `A key with this name belongs to shard ${shards[0]}, whether it exists or not.`),
    shards.some(shard => shard !== shards[0]) && h('details', {}, h('summary', {}, 'In other databases'),
      h('ul', {}, shards.map((shard, database) => database > 0 && h('li', {}, `database ${database}: `, link('shard', shard))))),
    namesakes.length > 0 && h('p', {class: 'calm'}, 'Or did you mean ', namesakes.map((kind, i) => [i > 0 && ', ', link(kind, key)]), '?'),
    h('h3', {}, `Shard ${shards[0]}`)];
}

// now says how things are at this moment.
const now = {
  shard(state, id) {
    const load = state.loads[id], owner = state.shards[id], group = state.groups[owner];
    const moves = all(state.moves).filter(move => move.shard === id).reverse();
    return [
      h('p', {}, !group ? 'Its group is unknown.'
        : isBroken(group) ? `It is not served: its group ${owner} has ${trouble(group).text}.`
        : `Group ${owner} serves it, led by ${nodeName(state, group.leader)}: ${rates(state, id)}.`),
      (load?.keys ?? []).map(keyView),
      moves.slice(0, 3).map(move => h('p', {class: 'move'},
        h('b', {}, underWay(move) ? `It is moving from group ${move.from} to group ${move.to}: ` : `Group ${move.from} → ${move.to}, ${ago(move.ended, state.now)}: `, move.reason), h('br'), outcome(move))),
    ];
  },
  group(state, id) {
    const group = state.groups[id];
    if (!group) return h('p', {}, 'It does not exist any more.');
    return h('p', {}, `State: ${trouble(group).text}. `, group.leader ? `${nodeName(state, group.leader)} leads it. ` : '', id !== configGroup && `It has ${many(group.shards, 'shard')}.`);
  },
  node(state, id) {
    const node = state.nodes[id];
    if (!node) return h('p', {}, 'It does not exist any more.');
    const numbers = node.leaders >= 0 && node.replicas >= 0 && `. It leads ${many(node.leaders, 'group')} and has ${many(node.replicas, 'replica')}`;
    return h('p', {}, `State: ${condition(state, node)[1]}`, numbers, '.');
  },
};

function explanation(state, x) {
  return [
    x.facts?.length > 0 && h('ul', {class: 'facts'}, x.facts.map(fact => h('li', {}, fact))),
    x.candidates?.length > 0 && h('ul', {class: 'candidates'}, x.candidates.map(candidate)),
    x.events?.length > 0 && h('details', {}, h('summary', {}, `History (${count(x.events.length)})`),
      h('ol', {}, x.events.toReversed().map(event => h('li', {}, h('time', {}, moment(Date.parse(event.time), state.now)), ' ', event.reason, event.user ? ` (ordered by the user ${event.user})` : '')))),
    (x.parts ?? []).map(part => h('details', {}, h('summary', {}, `At that time, ${part.subject}`), explanation(state, part))),
  ];
}

function candidate({id, name, chosen, for: pro = [], against = []}) {
  return h('li', {class: chosen ? 'chosen' : ''}, h('b', {}, name || `group ${id}`), chosen && ' (chosen)',
    h('ul', {}, pro.map(text => h('li', {class: 'pro'}, text)), against.map(text => h('li', {class: 'con'}, text))));
}

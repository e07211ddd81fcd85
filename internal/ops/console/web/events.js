// What the cluster decided, and what operators ordered, with the reasons.

import {h, show} from './dom.js';
import {moment} from './format.js';
import {all, isUnknown} from './state.js';

export const shows = ['events', 'outdated'];

export function draw(state) {
  const events = all(state.events).reverse();
  show(document.querySelector('#events .body'), events.length
    ? h('ol', {}, events.map(event => view(state, event)))
    : !isUnknown(state, 'events') && h('p', {class: 'calm'}, 'Nothing yet.'));
}

function view(state, event) {
  const about = event.decision ? `decision=${event.decision}` : subject(event.subject);
  return h('li', {'data-key': event.id},
    h('p', {}, h('time', {datetime: new Date(event.time).toISOString()}, moment(event.time, state.now)), ' ',
      h('b', {}, named(event)), ' ', h('span', {class: 'kind'}, deed(event.kind)), by(event),
      about && h('button', {type: 'button', class: 'why', 'data-why': about, 'aria-label': `Why? ${event.subject}, ${event.kind}`}, 'why?')),
    h('p', {class: 'reason'}, event.reason));
}

// named is the subject of an event, a node with its name.
export const named = ({subject, name}) => name ? `${subject} (${name})` : subject;

// by names the user who gave an order.
const by = ({user}) => user && h('span', {class: 'calm'}, ` by the user ${user}`);

// deed says in words what was done. Any other kind follows its subject as a label, as in "node 3 – set".
export const deed = kind => deeds[kind] ?? `– ${kind.replaceAll('-', ' ')}`;

const deeds = {
  move: 'began to move', 'move-done': 'has moved', 'move-served': 'changed its group', 'move-cancelled': 'stayed', 'move-failed': 'could not move',
  birth: 'is being created', 'birth-done': 'was created', 'birth-refused': 'could not be created', 'add-group': 'was added', 'destroy-group': 'was deleted',
  'transfer-leader': 'changes its leader', 'transfer-leader-done': 'changed its leader', 'transfer-leader-refused': 'kept its leader',
  'change-membership': 'changes its replicas', 'change-membership-done': 'changed its replicas', 'change-membership-refused': 'kept its replicas',
  'node-state': 'changed its state', set: 'got a setting', 'prefer-leader': 'got a preferred leader',
  register: 'registered', 'drain-node': 'is being drained', 'remove-node': 'was removed',
  'damage-found': 'has damaged data', 'damage-repaired': 'was repaired', 'replicas-differ': 'has different data', 'repair-impossible': 'cannot be repaired',
  clear: 'was cleared', 'set-user': 'was set', 'delete-user': 'was deleted', 'enforce-access': 'rights enforced', 'relax-access': 'rights no longer enforced',
};

// subject finds what can be asked about a subject such as "shard 7".
export function subject(text) {
  const [, kind, id] = /^(shard|group|node|decision) (\d+)$/.exec(text) ?? [];
  return kind && `${kind}=${id}`;
}

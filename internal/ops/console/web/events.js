// What the cluster decided, and what operators ordered, with the reasons.

import {h, show} from './dom.js';
import {moment} from './format.js';
import {all} from './state.js';

export const shows = ['events'];

export function draw(state) {
  const events = all(state.events).reverse();
  show(document.querySelector('#events .body'), events.length
    ? h('ol', {}, events.map(event => view(state, event)))
    : h('p', {class: 'calm'}, 'Nothing yet.'));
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
const by = ({user}) => user ? `, ordered by the user ${user}` : '';

// deed says in words what was done, if the kind of the event does not.
export const deed = kind => deeds[kind] ?? kind.replaceAll('-', ' ');

const deeds = {
  move: 'began to move', 'move-done': 'has moved', 'move-served': 'changed its group', 'move-cancelled': 'stayed', 'move-failed': 'could not move',
  'transfer-leader': 'changed its leader', 'change-membership': 'changed its replicas', 'node-state': 'changed',
  'damage-found': 'has damaged data', 'damage-repaired': 'was repaired', 'replicas-differ': 'has different data', 'repair-impossible': 'cannot be repaired',
  clear: 'was cleared', 'set-user': 'was set', 'delete-user': 'was deleted', 'enforce-access': 'rights enforced', 'relax-access': 'rights no longer enforced',
};

// subject finds what can be asked about a subject such as "shard 7".
export function subject(text) {
  const [, kind, id] = /^(shard|group|node|decision) (\d+)$/.exec(text) ?? [];
  return kind && `${kind}=${id}`;
}

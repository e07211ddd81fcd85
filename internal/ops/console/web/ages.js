// Marks the panels whose facts are not current, and says how old these are.

import {h, show} from './dom.js';
import {moment} from './format.js';
import {isUnknown, outdated} from './state.js';

export const shows = ['outdated', 'lost'];

// sources names the field of state.outdated for each panel.
const sources = {traffic: 'status', map: 'status', hot: 'status', replicas: 'status', nodes: 'status', groups: 'status', moves: 'queue', events: 'events'};

export function draw(state) {
  for (const [id, source] of Object.entries(sources)) {
    const panel = document.getElementById(id);
    panel.classList.toggle('outdated', Boolean(outdated(state, source)));
    show(panel.querySelector('.age'), age(state, source));
  }
}

// age returns a note unless the facts from a source are current.
export function age(state, source) {
  const since = outdated(state, source);
  if (!since) return undefined;
  const who = state.lost ? state.via : source === 'status' ? 'the cluster' : 'the config group';
  return h('b', {}, `${isUnknown(state, source) ? 'Unknown' : `As of ${moment(since, state.now)}`}: ${who} does not answer.`);
}

// Starts the page: gives updates of the cluster to the parts that they concern.

import {follow} from './feed.js';
import {parts as charts} from './traffic.js';
import * as health from './health.js';
import * as map from './map.js';
import * as hot from './hot.js';
import * as replicas from './replicas.js';
import * as nodes from './nodes.js';
import * as moves from './moves.js';
import * as groups from './groups.js';
import * as events from './events.js';
import * as usage from './usage.js';
import * as why from './why.js';
import * as find from './find.js';
import * as ages from './ages.js';
import {copy} from './copy.js';

// Each part names the fields of the state that it shows.
const parts = [health, ages, ...charts, map, hot, replicas, nodes, moves, groups, events, why];

let state;
let changed = new Set(); // fields since the page was drawn last; "size" stands for the window

follow((next, patch) => {
  state = next;
  stale(Object.keys(patch));
}, since => {
  health.lost(since, state);
  if (!state) return;
  state.lost = since || undefined;
  stale(['lost']);
});

function stale(fields) {
  if (changed.size === 0 && fields.length > 0) requestAnimationFrame(draw);
  for (const field of fields) changed.add(field);
}

function draw() {
  const fields = changed;
  changed = new Set();
  if (ages.shows.some(field => fields.has(field))) fields.add('size'); // The notes take room.
  for (const part of parts) if (fields.has('size') || part.shows.some(field => fields.has(field))) part.draw(state, fields);
}

// What the parts show depends on the room that they have.
let resized;
addEventListener('resize', () => {
  clearTimeout(resized);
  resized = setTimeout(() => state && stale(['size']), 100);
});

document.addEventListener('click', event => {
  const button = event.target.closest('[data-why], [data-copy]');
  if (button?.dataset.why) why.open(button.dataset.why, state);
  else if (button) copy(button);
});

find.start((subject, key) => why.open(subject, state, key), () => state);
map.start(subject => why.open(subject, state));
usage.start(() => state && stale(['size']));
groups.start();
why.start();

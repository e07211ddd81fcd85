// Two charts of up to an hour: requests, and how long they took.

import {chart} from './chart.js';
import {micros, perSecond} from './format.js';

const rates = chart(document.querySelector('#rates'), {
  title: 'Requests/s',
  write: perSecond,
  least: 10,
  lines: [
    {name: 'reads', key: 'reads', always: true},
    {name: 'writes', key: 'writes', always: true},
    {name: 'errors', key: 'errors'},
    {name: 'others', key: 'others'},
  ],
});

const latency = chart(document.querySelector('#latency'), {
  title: 'Latency',
  write: n => n ? micros(n) : 'none',
  times: true,
  least: 1000,
  lines: [
    {name: 'median', key: 'median', always: true},
    {name: 'p99', key: 'p99', always: true},
  ],
});

export const parts = [rates, latency].map(draw => ({shows: ['history'], draw}));

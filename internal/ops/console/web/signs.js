// Small signs whose shape says as much as their colour.

import {h} from './dom.js';

const shapes = {
  ok: [h('circle', {cx: 8, cy: 8, r: 7}), h('path', {class: 'mark', d: 'M4.8 8.3 7 10.5l4.2-4.8'})],
  warning: [h('path', {d: 'M8 1.2 15.4 14.5H.6z'}), h('path', {class: 'mark', d: 'M8 6v4M8 12v.4'})],
  problem: [h('path', {d: 'M4.9.8h6.2l4.1 4.1v6.2l-4.1 4.1H4.9L.8 11.1V4.9z'}), h('path', {class: 'mark', d: 'M5.3 5.3l5.4 5.4M10.7 5.3l-5.4 5.4'})],
  moving: [h('circle', {cx: 8, cy: 8, r: 7}), h('path', {class: 'mark', d: 'M4.5 8h6.5M8.3 5.2 11.2 8l-2.9 2.8'})],
  paused: [h('circle', {cx: 8, cy: 8, r: 7}), h('path', {class: 'mark', d: 'M6 5.3v5.4M10 5.3v5.4'})],
  waiting: [h('circle', {cx: 8, cy: 8, r: 7}), h('path', {class: 'mark', d: 'M8 4.5V8l2.4 1.6'})],
  cancelled: [h('circle', {cx: 8, cy: 8, r: 7}), h('path', {class: 'mark', d: 'M4.8 8h6.4'})],
  forecast: [h('circle', {cx: 8, cy: 8, r: 6.2})],
};

const words = {ok: 'Healthy', warning: 'Warning', problem: 'Problem', moving: 'Under way', paused: 'Paused', waiting: 'Waiting', forecast: 'Forecast',
  cancelled: 'Cancelled'};

// sign draws the sign of a level: ok, warning, problem or moving. It also has signs for copies that do not run.
export const sign = level => h('svg', {class: `sign ${level}`, viewBox: '0 0 16 16', role: 'img', 'aria-label': words[level]},
  (shapes[level] ?? shapes.warning).map(shape => shape.cloneNode()));

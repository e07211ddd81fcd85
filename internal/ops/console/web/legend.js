// What the colours of the shard map and the signs of the page mean.

import {h, show} from './dom.js';
import {broken, heat, levels, ofGroup} from './colours.js';
import {sign} from './signs.js';

const swatches = (...colours) => h('svg', {width: 12 * colours.length, height: 12, 'aria-hidden': 'true'},
  colours.map(({fill}, i) => h('rect', {x: 12 * i, width: 12, height: 12, fill})));

const entry = (...parts) => h('li', {}, parts);

export function legend(byLoad) {
  const heats = Array.from({length: levels}, (_, i) => heat(i + 1));
  show(document.querySelector('#legend'),
    byLoad
      ? [entry(swatches(heat(0)), 'idle'), entry(swatches(...heats), 'low to high load')]
      : entry(swatches(...[2, 3, 4].map(ofGroup)), 'a colour for each group'),
    entry(swatches(broken()), 'not served'),
    entry(h('i', {class: 'frame'}), 'moving'),
    Object.entries({ok: 'healthy', moving: 'under way', warning: 'warning', problem: 'problem'})
      .map(([level, word]) => h('li', {class: level, 'aria-hidden': 'true'}, sign(level), word)));
}

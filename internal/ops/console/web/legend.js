// What the colours of the shard map and the signs of the page mean.

import {h, show} from './dom.js';
import {broken, heat, levels, ofGroup} from './colours.js';
import {sign} from './signs.js';
import {measuring, shardBytes} from './usage.js';

const swatches = (...colours) => h('svg', {width: 12 * colours.length, height: 12, 'aria-hidden': 'true'},
  colours.map(({fill}, i) => h('rect', {x: 12 * i, width: 12, height: 12, fill})));

const entry = (...parts) => h('li', {}, parts);

export function legend(colourBy) {
  const heats = Array.from({length: levels}, (_, i) => heat(i + 1));
  const colours = {
    load: () => [entry(swatches(heat(0)), 'idle or nearly so'), entry(swatches(...heats), 'low to high load')],
    size: () => shardBytes()
      ? [entry(swatches(heat(0)), 'empty or unknown'), entry(swatches(...heats), 'small to large')]
      : entry(swatches(heat(0)), measuring() ? 'measuring' : 'not measured'),
    group: () => entry(swatches(...[2, 3, 4].map(ofGroup)), 'a colour for each group'),
  };
  show(document.querySelector('#legend'),
    colours[colourBy](),
    entry(swatches(broken()), 'not served'),
    entry(h('i', {class: 'frame'}), 'moving'),
    Object.entries({ok: 'healthy', moving: 'under way', warning: 'warning', problem: 'problem'})
      .map(([level, word]) => h('li', {class: level, 'aria-hidden': 'true'}, sign(level), word)));
}

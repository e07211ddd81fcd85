// Which databases, prefixes and keys take the space. A sample costs the cluster work, so only a click takes one.

import {h, show} from './dom.js';
import {bytes, count, many, plain, time} from './format.js';

const says = document.querySelector('#usage-says');
const button = document.querySelector('#measure');
const body = document.querySelector('#usage .body');

let report, isMeasuring = false, onReport;

// start calls then whenever a measurement begins or ends.
export function start(then) {
  onReport = then;
  button.addEventListener('click', measure);
}

// shardBytes returns the size of each shard at the last measurement. A shard that did not answer has -1.
export const shardBytes = () => report?.shard_bytes;

export const measuring = () => isMeasuring;

export async function measure() {
  if (isMeasuring) return;
  isMeasuring = true;
  show(says, 'measuring');
  onReport();
  const got = await ask();
  isMeasuring = false;
  if (got.error) {
    show(says, h('span', {class: 'missing'}, `The measurement failed: ${got.error}`));
  } else {
    report = got;
    draw();
  }
  onReport();
}

async function ask() {
  try {
    const response = await fetch('console/usage', {headers: {'X-Flotilla-Page': '1'}});
    if (response.ok) return await response.json();
    return {error: (await response.text()).slice(0, 500) || response.statusText};
  } catch {
    return {error: 'the node does not answer'};
  }
}

function draw() {
  const {total, exact} = report;
  show(says, `${exact ? '' : 'about '}${many(total.keys, 'key')}, ${bytes(total.bytes)}, at ${time(Date.now())}`);
  show(button, 'Measure again');
  show(body,
    report.warnings.map(text => h('p', {class: 'missing'}, `${text[0].toUpperCase()}${text.slice(1)}.`)),
    h('div', {class: 'tables'},
      table(['Database', 'Keys', 'Size', 'Share'], report.databases, row => [name(row.etcd ? `etcd ${plain(row.etcd)}` : row.database), figures(row)]),
      table(['Prefix', 'Database', 'Keys', 'Size', 'Share'], report.prefixes, row => [name(row.prefix, row.depth), cell('Database', row.database), figures(row)]),
      table([exact ? 'Largest keys' : 'Largest keys found', 'Database', 'Type', 'Size', 'Shard'], report.largest_keys, key => [
        name(key.key), cell('Database', key.database), cell('Type', key.type, key.elements > 0 && h('small', {}, many(key.elements, 'element'))),
        cell('Size', bytes(key.bytes), h('small', {}, share(key))),
        cell('Shard', h('button', {type: 'button', class: 'subject', 'data-why': `shard=${key.shard}`}, key.shard))])),
    h('p', {class: 'calm'},
      exact ? 'Every key was read.' : `Estimated from ${many(report.keys_read, 'key')}. The truth is within the margins in 19 of 20 cases.`,
      ' Sizes are those of names and values, in one replica and before compression.',
      report.restricted && ' Only keys that you may read are counted.',
      !report.has_names && ' Prefixes and keys are shown only after a login: start the nodes with --http-password-file.'));
}

const table = (titles, rows, cells) => rows.length > 0 && h('table', {class: 'whole'},
  h('thead', {}, h('tr', {}, titles.map(title => h('th', {scope: 'col'}, title)))),
  h('tbody', {}, rows.map(row => h('tr', {}, cells(row)))));

// name shows a name, which may be anything. So it stands apart from the text around it.
const name = (text, depth = 0) => h('th', {scope: 'row', class: 'name'}, Array.from({length: depth}, () => h('i', {class: 'indent'})), h('bdi', {}, text));

const cell = (title, ...content) => h('td', {'data-title': title}, content);

const share = row => `${(100 * row.bytes / Math.max(1, report.total.bytes)).toFixed(1)}%`;

const figures = row => [
  cell('Keys', row.etcd ? '–' : count(row.keys), row.keys_margin > 0 && h('small', {}, `± ${count(row.keys_margin)}`)),
  cell('Size', bytes(row.bytes), row.bytes_margin > 0 && h('small', {}, `± ${bytes(row.bytes_margin)}`)),
  cell('Share', share(row))];

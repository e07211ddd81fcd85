// Which databases, prefixes and keys take the space. A sample costs the cluster work, so only a click takes one.

import {h, show} from './dom.js';
import {bytes, count, many, time} from './format.js';
import {ask, sentence} from './ask.js';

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
  const got = await ask('usage', {headers: {'X-Flotilla-Page': '1'}});
  isMeasuring = false;
  if (got.error) {
    show(says, h('span', {class: 'missing'}, `The measurement at ${time(Date.now())} has failed. ${got.error}`));
    report = undefined;
    show(body);
  } else {
    report = got;
    draw();
  }
  onReport();
}

function draw() {
  const {summary: [total, ...notes], exact} = report;
  show(says, `At ${time(Date.now())}: ${total}`);
  show(button, 'Measure again');
  show(body,
    report.warnings.map(text => h('p', {class: 'missing'}, sentence(text))),
    h('div', {class: 'tables'},
      table(['Database', 'Keys', 'Size', 'Share'], report.databases, row => [name(row.etcd ? `etcd ${row.etcd}` : row.database), figures(row)]),
      table(['Prefix', 'Database', 'Keys', 'Size', 'Share'], report.prefixes, row => [name(row.prefix, row.depth), cell('Database', row.database), figures(row)]),
      table([exact ? 'Largest keys' : 'Largest keys found', 'Database', 'Type', 'Size', 'Shard'], report.largest_keys, key => [
        name(key.key), cell('Database', key.database), cell('Type', key.type, key.elements > 0 && h('small', {}, many(key.elements, 'element'))),
        cell('Size', bytes(key.bytes), h('small', {}, share(key))),
        cell('Shard', h('button', {type: 'button', class: 'subject', 'data-why': `shard=${key.shard}`}, key.shard))])),
    notes.length > 0 && h('p', {class: 'calm'}, notes.join(' '),
      !report.has_names && ' Prefixes and keys are shown only after a login: start the nodes with --http-password-file.'));
}

const table = (titles, rows, cells) => rows.length > 0 && h('table', {class: 'whole'},
  h('caption', {}, titles[0]),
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

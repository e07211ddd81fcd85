// Opens what somebody types: "shard 7", "7", "n3" or "group 2".

import {all} from './state.js';

export function start(open, state) {
  const field = document.querySelector('#find');
  const found = document.querySelector('#found');
  field.addEventListener('input', () => { found.textContent = ''; });
  field.addEventListener('keydown', event => {
    if (event.key !== 'Enter' || !field.value.trim() || !state()) return;
    const subject = parse(field.value, state());
    found.textContent = subject ? '' : 'Not found';
    field.select(); // so that the next text replaces this one
    if (subject) open(subject);
  });
}

// parse returns the subject of a text, such as "shard=7", or undefined if there is no such thing.
export function parse(text, state) {
  const words = text.trim().toLowerCase().replace(/^(shard|group|node)\s*/, '$1 ').split(' ');
  const name = words.pop();
  const kind = words[0] || 'shard';
  const node = all(state.nodes).find(node => node.name.toLowerCase() === name || kind === 'node' && String(node.id) === name);
  if (node && (kind === 'node' || !words.length)) return `node=${node.id}`;
  const known = {shard: state.shards, group: state.groups}[kind];
  return /^\d+$/.test(name) && known && name in known ? `${kind}=${Number(name)}` : undefined;
}

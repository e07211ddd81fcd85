// Opens what somebody types: a key, the name of a node, or "shard 7", "group 2", "node 3" and "key n3".

import {ask} from './ask.js';
import {nodeCalled} from './state.js';

export function start(open, state) {
  const field = document.querySelector('#find');
  const found = document.querySelector('#found');
  let searches = 0;
  field.addEventListener('input', () => { found.textContent = ''; });
  field.addEventListener('keydown', async event => {
    if (event.key !== 'Enter' || !field.value.trim() || !state()) return;
    const mine = ++searches;
    field.select(); // so that the next text replaces this one
    const {subject, key, error} = await search(field.value.trim(), state());
    if (mine !== searches) return;
    found.textContent = error ?? '';
    if (!error) open(subject, key);
  });
}

// search returns a subject such as "shard=7", or an error. For a key, it also returns where the key belongs.
async function search(text, state) {
  const node = Object.keys(state.nodes).find(id => state.nodes[id].name === text);
  if (node) return {subject: `node=${node}`};
  const [, word, name] = /^(shard|group|node|key)\s+(.+)$/i.exec(text) ?? [];
  const kind = word?.toLowerCase();
  if (kind === undefined || kind === 'key') {
    const key = await ask('locate', {method: 'POST', body: name ?? text});
    return key.error ? key : {subject: `shard=${key.shards[0]}`, key};
  }
  const id = kind === 'node' ? nodeCalled(state, name) : Number(name);
  return id in state[`${kind}s`] ? {subject: `${kind}=${id}`} : {error: `No such ${kind}`};
}

// Copies commands.

import {h} from './dom.js';

// command shows a command with a button that copies it.
export const command = text => h('span', {class: 'command'}, h('code', {}, text), h('button', {type: 'button', 'data-copy': text, 'aria-label': `Copy ${text}`}, 'Copy'));

export async function copy(button) {
  const done = await write(button.dataset.copy);
  button.textContent = done ? 'Copied' : 'Press Ctrl+C';
  setTimeout(() => { button.textContent = 'Copy'; }, 1500);
}

// write reports whether the text is on the clipboard. Browsers have no clipboard API on pages without TLS, except on
// loopback: there the old way works.
async function write(text) {
  try {
    await navigator.clipboard.writeText(text);
    return true;
  } catch {
    return writeSelected(text);
  }
}

function writeSelected(text) {
  const focus = document.activeElement;
  const field = h('textarea', {class: 'unseen', 'aria-hidden': 'true'});
  field.value = text;
  document.body.append(field);
  field.select();
  const done = document.execCommand('copy');
  field.remove();
  focus?.focus();
  return done;
}

// Follows the cluster through the node that serves the page.

import {address} from './ask.js';
import {update} from './state.js';

// The node sends its clock every two seconds, or after a slow poll. After silenceMax it counts as gone. Its stream stays
// open until streamSilenceMax, because the state of a large cluster may still be on its way.
const silenceMax = 6e3, streamSilenceMax = 30e3;
const retryAfter = [500, 1000, 2000, 4000];

// follow calls changed(state, patch) for each update, and lost(since) when the node does not answer: since is 0 when it is
// back. There is no stream while nobody can see the page.
export function follow(changed, lost) {
  let stream, timers = [], state, heard = Date.now(), failures = 0, gone;

  function open() {
    stop();
    stream = new EventSource(address('live'));
    stream.addEventListener('state', event => {
      state = update(undefined, JSON.parse(event.data));
      received(state);
    });
    stream.addEventListener('change', event => {
      const patch = JSON.parse(event.data);
      state = update(state, patch);
      received(patch);
    });
    stream.onerror = failed;
    watch();
  }

  function received(patch) {
    heard = Date.now();
    failures = 0;
    watch();
    changed(state, patch);
    if (gone !== false) lost(0);
    gone = false;
  }

  function watch() {
    timers.forEach(clearTimeout);
    timers = [setTimeout(silent, silenceMax), setTimeout(failed, streamSilenceMax)];
  }

  function silent() {
    gone = true;
    lost(heard);
  }

  function failed() {
    stop();
    silent();
    timers = [setTimeout(open, retryAfter[Math.min(failures++, retryAfter.length - 1)])];
  }

  function stop() {
    stream?.close();
    timers.forEach(clearTimeout);
  }

  document.addEventListener('visibilitychange', () => document.hidden ? stop() : open());
  if (!document.hidden) open();
}

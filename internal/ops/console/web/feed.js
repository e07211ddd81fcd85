// Follows the cluster through the node that serves the page.

import {update} from './state.js';

// The node sends its clock every ten seconds. If that fails to come three times, the node is gone.
const silenceMax = 30e3;
const retryAfter = [500, 1000, 2000, 4000];

// follow calls changed(state, patch) for each update, and lost(since) when the node does not answer: since is 0 when it is
// back. There is no stream while nobody can see the page.
export function follow(changed, lost) {
  let stream, watchdog, retry, state, heard = Date.now(), failures = 0, gone;

  function open() {
    stop();
    stream = new EventSource('console/live');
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
    watchdog = setTimeout(watch, silenceMax);
  }

  function received(patch) {
    heard = Date.now();
    failures = 0;
    if (gone !== false) lost(0);
    gone = false;
    changed(state, patch);
  }

  function watch() {
    const rest = heard + silenceMax - Date.now();
    if (rest > 0) watchdog = setTimeout(watch, rest);
    else failed();
  }

  function failed() {
    stop();
    gone = true;
    lost(heard);
    retry = setTimeout(open, retryAfter[Math.min(failures++, retryAfter.length - 1)]);
  }

  function stop() {
    stream?.close();
    clearTimeout(watchdog);
    clearTimeout(retry);
  }

  document.addEventListener('visibilitychange', () => {
    heard = Date.now(); // nobody listened while the page was hidden
    document.hidden ? stop() : open();
  });
  if (!document.hidden) open();
}

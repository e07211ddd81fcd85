// Asks the node that serves the page.

// A node that hangs must not leave a panel waiting for ever. A measurement of usage takes longest.
const timeout = 60e3;

// address resolves a path beside the page. It drops the password that the page's own URL may have, which fetch refuses.
export const address = path => new URL(`console/${path}`, location.origin + location.pathname);

// ask returns the node's JSON, or {error} with a sentence.
export async function ask(path, options) {
  try {
    const response = await fetch(address(path), {signal: AbortSignal.timeout(timeout), ...options});
    if (response.ok) return await response.json();
    // A proxy responds with a page of its own.
    const isOurs = response.headers.get('Content-Type')?.startsWith('text/plain');
    return {error: sentence(isOurs && (await response.text()).trim().slice(0, 500) || `the request has failed with status ${response.status}`)};
  } catch {
    return {error: 'The node does not answer.'};
  }
}

export const sentence = text => `${text[0].toUpperCase()}${text.slice(1)}${text.endsWith('.') ? '' : '.'}`;

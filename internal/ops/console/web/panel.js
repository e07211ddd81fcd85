// The panel at the side. In a narrow window it covers the page, so it acts like a page of its own.

export const element = document.querySelector('#why');

const narrow = matchMedia('(max-width: 959px)'); // as in page.css

let opener, onClose, isGoingBack = false;

export function start(closed) {
  onClose = closed;
  document.addEventListener('keydown', event => { if (event.key === 'Escape') close(); });
  element.addEventListener('click', event => { if (event.target.closest('.close')) close(); });
  narrow.addEventListener('change', coverPage);
  addEventListener('popstate', () => {
    const wasOurs = isGoingBack;
    isGoingBack = false;
    if (element.hidden) leaveHistory(); // Forward leads to no panel.
    else if (wasOurs) addToHistory(); // The panel was opened again meanwhile.
    else if (!history.state?.panel) hide();
  });
  leaveHistory(); // The page may have been reloaded with an open panel.
}

export function open() {
  if (element.hidden) opener = document.activeElement;
  element.hidden = false;
  coverPage();
  if (!isGoingBack) addToHistory();
}

// addToHistory lets Back close the panel, instead of leaving the site.
function addToHistory() {
  if (!history.state?.panel) history.pushState({panel: true}, '');
}

function close() {
  if (element.hidden) return;
  hide();
  leaveHistory();
}

function leaveHistory() {
  if (isGoingBack || !history.state?.panel) return;
  isGoingBack = true;
  history.back();
}

function hide() {
  element.hidden = true;
  coverPage();
  opener?.focus();
  onClose();
}

// coverPage keeps Tab and screen readers away from what the panel covers.
function coverPage() {
  for (const part of document.querySelectorAll('body > :not(#why)')) part.inert = narrow.matches && !element.hidden;
}

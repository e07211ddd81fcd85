// Writes numbers and times as people say them.

const whole = new Intl.NumberFormat('en', {maximumFractionDigits: 0});
const short = new Intl.NumberFormat('en', {notation: 'compact', maximumSignificantDigits: 3});
const clock = new Intl.DateTimeFormat('en-GB', {hour: '2-digit', minute: '2-digit', second: '2-digit'});
const day = new Intl.DateTimeFormat('en-GB', {day: 'numeric', month: 'short'});

export const count = n => whole.format(n);

// brief is for places with little room: 12.4K.
export const brief = n => n < 1000 ? whole.format(n) : short.format(n);

export const many = (n, one, more = one + 's') => `${count(n)} ${n === 1 ? one : more}`;

// bytes writes a size as the commands do.
export function bytes(n) {
  const units = ['B', 'KiB', 'MiB', 'GiB'];
  let unit = 0;
  for (; n >= 1024 && unit < units.length - 1; unit++) n /= 1024;
  return `${n.toFixed(unit === 0 ? 0 : 1)} ${units[unit]}`;
}

export const perSecond = n => n < 10 ? String(Math.round(n * 10) / 10) : brief(n);

// micros writes a duration given in microseconds.
export function micros(n) {
  if (n < 1000) return `${whole.format(n)} µs`;
  if (n < 1e6) return `${Number((n / 1000).toFixed(n < 1e4 ? 1 : 0))} ms`;
  return span(n / 1000);
}

// span writes a duration given in milliseconds.
export function span(n) {
  const s = Math.max(0, n / 1000);
  if (s < 60) return `${Math.floor(s)} s`;
  if (s < 3600) return `${Math.floor(s / 60)} min`;
  if (s < 48 * 3600) return `${Math.floor(s / 3600)} h`;
  return `${Math.floor(s / 86400)} days`;
}

// roughly writes a duration as the headline does.
export const roughly = n => n < 10e3 ? 'a few seconds' : span(n - n % 10e3);

export const ago = (then, now) => now - then < 1000 ? 'just now' : `${span(now - then)} ago`;

// plain shows characters that would hide something or turn the text around as their numbers.
export const plain = text => text.replace(/[\p{Cc}\p{Bidi_Control}]/gu, c => `\\u${c.codePointAt(0).toString(16).padStart(4, '0')}`);

export const time = t => clock.format(t);

// moment is a time with its day, unless that is today.
export const moment = (t, now) => now - t < 12 * 3600e3 ? time(t) : `${day.format(t)} ${time(t)}`;

// The colours of cells in the shard map. Each has an ink for text on it with a contrast of at least 4.5.

const dark = matchMedia('(prefers-color-scheme: dark)');

export const onSchemeChange = then => dark.addEventListener('change', then);

const light = {
  heat: ['#e3e9ee', '#f6e3d0', '#f5cfa9', '#f1b780', '#e99c57', '#dc7d33', '#b9530f', '#8f3a08', '#6b2604'],
  inks: ['#44525e', '#14202b', '#14202b', '#14202b', '#14202b', '#14202b', '#ffffff', '#ffffff', '#ffffff'],
  group: hue => `oklch(84% 0.055 ${hue})`, ink: '#14202b', broken: '#b3261e', brokenInk: '#ffffff',
};
const night = {
  heat: ['#1f2c37', '#34302c', '#4d3a2a', '#684325', '#854c22', '#c9702a', '#e68a3c', '#f5ab64', '#ffd09a'],
  inks: ['#a3b3bf', '#e6edf2', '#e6edf2', '#e6edf2', '#ffffff', '#0b1116', '#0b1116', '#0b1116', '#0b1116'],
  group: hue => `oklch(42% 0.06 ${hue})`, ink: '#ffffff', broken: '#f2786d', brokenInk: '#0b1116',
};

const palette = () => dark.matches ? night : light;

export const levels = light.heat.length - 1;

// heat colours a load from 0 (none) to levels. A highlight must be seen however small its cell is.
export const heat = level => ({fill: palette().heat[level], ink: palette().inks[level], highlight: level > levels / 2 ? level : 0});

// ofGroup gives groups with neighbouring numbers different hues.
export const ofGroup = id => ({fill: palette().group(Math.round(id * 137.5 + 200) % 360), ink: palette().ink, highlight: 0});

export const broken = () => ({fill: palette().broken, ink: palette().brokenInk, highlight: levels + 1});

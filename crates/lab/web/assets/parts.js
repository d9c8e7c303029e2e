// Small pieces that the views of the stage share.

import { h, svg } from './dom.js';

/** Outlines on a grid of 16 by 16. Symbols of fonts differ too much among systems. */
const ICONS = {
  __proto__: null,
  start: 'M4 3v10M12 3 7 8l5 5',
  back: 'M10 3 5 8l5 5',
  next: 'm6 3 5 5-5 5',
  end: 'M12 3v10M4 3l5 5-5 5',
  play: 'M5 3v10l8-5z',
  pause: 'M5.5 3v10M10.5 3v10',
  leader: 'M3 12 2 5l3.5 2.5L8 3l2.5 4.5L14 5l-1 7z',
  fault: 'M9 2 4 9h4l-1 5 5-7H8z',
  heal: 'M8 3v10M3 8h10',
  ok: 'm3 8.5 3.5 3.5L13 4.5',
  failed: 'm4 4 8 8m0-8-8 8',
  violation: 'M8 3v6m0 3.5v.1',
  unknown: 'M5.5 5.5C5.5 2 11 2.5 10.5 6 10.3 7.5 8 7.5 8 10m0 3v.1',
};

/** The outline of an icon; a dot if there is none of that name. */
export const outline = (name) => ICONS[name] ?? 'M7 8a1 1 0 1 0 2 0 1 1 0 1 0-2 0';

/** An icon, which screen readers skip. */
export const icon = (name) => svg('svg', { class: 'icon', viewBox: '0 0 16 16', 'aria-hidden': true }, svg('path', { d: outline(name) }));

/** A titled box, with `aside` to the right of the title. */
export function panel(title, aside, ...children) {
  return h('section', { class: `panel stage-${title.toLowerCase()}`, 'aria-label': title }, h('header', {}, h('h3', {}, title), aside), children);
}

/** Explains symbols, given as pairs of an element and a text. */
export const legend = (pairs) =>
  h(
    'div',
    { class: 'legend' },
    pairs.map((pair) => h('span', {}, pair)),
  );

/** A menu of `values`, which `label(value)` names. */
export function select(attributes, values, chosen, label) {
  return h(
    'select',
    attributes,
    values.map((value) => h('option', { value, selected: value === chosen }, label(value))),
  );
}

/** Shortens a text to at most `length` characters. */
export const shorten = (value, length) => (value.length > length ? `${value.slice(0, Math.max(0, length - 1))}…` : value);

/** Keys for `list`. */
export const byId = (item) => item.id;
export const byPosition = (_, index) => index;

/** Sorts "client 2" before "client 10". */
export const byName = new Intl.Collator('en', { numeric: true }).compare;

/** Reports the width of an element whenever it changes. Asking for it would force a layout. */
export function watchWidth(element, changed) {
  let known = 0;
  new ResizeObserver((entries) => {
    const { width } = entries.at(-1).contentRect;
    if (width && width !== known) changed((known = width));
  }).observe(element);
}

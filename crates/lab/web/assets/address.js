// The addresses of the Data tab: `#data/VIEW/ITEM?PARAMETERS`. The address holds everything that a
// view shows: its filters, its page and its opened item. A control changes the address, and only
// the address changes the view, so each view can be shared and the browser's Back works.

import { fromAddress, toAddress } from './values.js';

/** An address. `item` is bytes; parameters without a value are left out. */
export function address(view, item = '', parameters = {}) {
  const escaped = (value) => encodeURIComponent(String(value).toWellFormed()).replace(/%2F|%3A/g, decodeURIComponent);
  const query = Object.entries(parameters).flatMap(([name, value]) => (value ? `${name}=${escaped(value === true ? 1 : value)}` : []));
  return `#data/${view}${item && `/${toAddress(item)}`}${query.length ? `?${query.join('&')}` : ''}`;
}

/** The parts of the current address. */
export function here() {
  const [, view, item, query] = location.hash.match(/^#?[^/?]*\/?([^/?]*)\/?([^?]*)(.*)$/s);
  return { view, item: fromAddress(item), parameters: Object.fromEntries(new URLSearchParams(query)) };
}

/** The current address with other values for some parameters. */
export function changed(changes) {
  const { view, item, parameters } = here();
  return address(view || 'keys', item, { ...parameters, ...changes });
}

/** Goes to an address. With `replace`, Back skips the current one. */
export const go = (hash, replace) => (replace ? location.replace(hash) : location.assign(hash));

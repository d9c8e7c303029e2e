// Helpers that build and update elements. Data only ever becomes text or the value of an attribute,
// never markup. An update touches the document only if something changes, so focus and selections
// survive it and the browser has nothing to paint.

/**
 * Creates an element: `h('button', {class: 'primary', onclick: run}, 'Run')`.
 * Children are elements, texts, numbers or arrays of them; null, undefined and false are skipped.
 */
export function h(tag, attributes, ...children) {
  return build(document.createElement(tag), attributes, children);
}

/** Like `h`, for SVG. */
export function svg(tag, attributes, ...children) {
  return build(document.createElementNS('http://www.w3.org/2000/svg', tag), attributes, children);
}

function build(element, attributes, children) {
  return fill(set(element, attributes ?? {}), children);
}

/** Replaces the children of an element. They are given as for `h`. */
export function fill(element, ...children) {
  element.replaceChildren(...children.flat(Infinity).filter((child) => child != null && child !== false));
  return element;
}

/**
 * Sets attributes; `onNAME` sets a handler. Null and undefined remove an attribute. So does false,
 * except that `aria-` and `data-` attributes get the words "true" and "false".
 */
export function set(element, attributes) {
  for (const name in attributes) {
    let value = attributes[name];
    if (typeof value === 'boolean' && !/^(aria|data)-/.test(name)) value = value ? '' : null;
    if (name.startsWith('on')) element[name] = value;
    else if (value == null) element.removeAttribute(name);
    else if (element.getAttribute(name) !== String(value)) element.setAttribute(name, value);
  }
  return element;
}

/** Sets the text of an element. */
export function text(element, value) {
  const only = element.firstChild;
  if (!(only instanceof Text) || only.nextSibling) element.textContent = value;
  else if (only.data !== String(value)) only.data = value;
  return element;
}

const keys = new WeakMap();

/**
 * Gives `parent` one child for each item. The child with the same `key(item, index)` is kept, a new
 * one comes from `create(item)`, and `update(child, item, index)` runs for both.
 */
export function list(parent, items, key, create, update) {
  const wanted = new Map(items.map((item, index) => [key(item, index), item]));
  const kept = new Map();
  for (const child of [...parent.children]) {
    if (wanted.has(keys.get(child))) kept.set(keys.get(child), child);
    else child.remove();
  }
  let next = parent.firstElementChild;
  let index = 0;
  for (const [name, item] of wanted) {
    const child = kept.get(name) ?? create(item);
    keys.set(child, name);
    if (child === next) next = next.nextElementSibling;
    else parent.insertBefore(child, next);
    update?.(child, item, index++);
  }
}

/** Makes screen readers say a sentence. */
export function announce(sentence) {
  const region = document.getElementById('announcer');
  region.append(h('p', {}, sentence));
  if (region.children.length > 5) region.firstChild.remove();
}

/** Shows an error until it is dismissed or replaced. */
export function toast(error) {
  const region = document.getElementById('toast');
  fill(region, h('span', {}, error.message ?? error), h('button', { class: 'small', onclick: () => fill(region) }, 'Dismiss'));
}

/** Offers a text as a file. */
export function download(name, content) {
  const href = URL.createObjectURL(new Blob([content], { type: 'application/octet-stream' }));
  h('a', { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
}

/** A button that asks for a file of at most `mebibytes` and calls `open(text, name)`. It shows errors. */
export function fileButton(label, mebibytes, open) {
  const input = h('input', { type: 'file', hidden: true });
  input.onchange = async () => {
    const [file] = input.files;
    if (!file) return;
    try {
      if (file.size > mebibytes * 2 ** 20) throw new Error(`it is larger than ${mebibytes} MiB`);
      await open(await file.text(), file.name);
    } catch (error) {
      toast(`Cannot open ${file.name}: ${error.message}`);
    }
    input.value = '';
  };
  return h('span', {}, h('button', { type: 'button', onclick: () => input.click() }, label), input);
}

const whole = new Intl.NumberFormat('en', { maximumFractionDigits: 0 });
const fine = new Intl.NumberFormat('en', { maximumSignificantDigits: 3 });

/** Formats a number: 12,345 or 1.23. */
export function number(value) {
  return (Math.abs(value) < 100 ? fine : whole).format(value);
}

/** Formats milliseconds: 1.23 ms, 4.2 s, 12 min or 3 h. */
export function duration(ms) {
  const size = Math.abs(ms);
  if (size < 1000) return `${number(ms)} ms`;
  if (size < 120_000) return `${number(ms / 1000)} s`;
  return size < 7_200_000 ? `${number(ms / 60_000)} min` : `${number(ms / 3_600_000)} h`;
}

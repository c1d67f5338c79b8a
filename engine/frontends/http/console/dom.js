// Element construction. Strings always become text nodes, so stored text is never markup.

/** @typedef {Node | string | null | undefined | false} Child */
/** @typedef {string | boolean | undefined | ((event: any) => unknown)} Attribute */

/**
 * @param {Element} element
 * @param {string | Record<string, Attribute>} attributes
 * @param {Child[]} children
 */
function initialize(element, attributes, children) {
  const all = typeof attributes === "string" ? { class: attributes || false } : attributes;
  for (const [name, value] of Object.entries(all)) {
    if (typeof value === "function") element.addEventListener(name.replace(/^on/, ""), value);
    else if (typeof value === "string") element.setAttribute(name, value);
    else if (value) element.setAttribute(name, "");
  }
  fill(element, ...children);
}

/**
 * Creates an HTML element.
 * @template {keyof HTMLElementTagNameMap} Tag
 * @param {Tag} tag
 * @param {string | Record<string, Attribute>} attributes A string is the class. Functions are
 *   listeners, such as `onclick`.
 * @param {Child[]} children
 */
export function html(tag, attributes = "", ...children) {
  const element = document.createElement(tag);
  initialize(element, attributes, children);
  return element;
}

/**
 * Creates an SVG element.
 * @param {string} tag
 * @param {Record<string, Attribute>} attributes
 * @param {Child[]} children
 */
export function svg(tag, attributes, ...children) {
  const element = document.createElementNS("http://www.w3.org/2000/svg", tag);
  initialize(element, attributes, children);
  return element;
}

/**
 * Replaces the children of an element.
 * @param {Element} parent
 * @param {Child[]} children
 */
export function fill(parent, ...children) {
  parent.replaceChildren(...children.flatMap((child) => (child ? [child] : [])));
}

/**
 * Like `fill`, but updates existing nodes in place, so that the focus and the selection survive.
 * They keep their listeners, so an element that the user acts on needs a `data-key` that identifies
 * it. It is never reused for another key, and it survives if siblings are added or removed.
 * @param {Element} parent
 * @param {Child[]} children
 */
export function patch(parent, ...children) {
  patchChildren(parent, html("div", "", ...children));
}

/** @param {Node} node */
function keyOf(node) {
  return node instanceof HTMLElement ? node.dataset.key : undefined;
}

/**
 * @param {Element} current
 * @param {Element} wanted
 */
function patchChildren(current, wanted) {
  const nodes = [...wanted.childNodes];
  const keys = new Set(nodes.map(keyOf));
  for (const old of [...current.childNodes]) {
    if (keyOf(old) !== undefined && !keys.has(keyOf(old))) old.remove();
  }
  nodes.forEach((node, index) => {
    const old = current.childNodes[index] ?? null;
    if (old && keyOf(old) === keyOf(node)) patchNode(old, node);
    else current.insertBefore(node, old);
  });
  while (current.childNodes.length > nodes.length) current.lastChild?.remove();
}

/**
 * @param {ChildNode} old
 * @param {ChildNode} node
 */
function patchNode(old, node) {
  if (old.isEqualNode(node)) return;
  const isElement = old instanceof HTMLElement && node instanceof HTMLElement;
  if (!isElement || old.tagName !== node.tagName) {
    old.replaceWith(node);
    return;
  }
  for (const name of old.getAttributeNames()) {
    if (!node.hasAttribute(name)) old.removeAttribute(name);
  }
  for (const { name, value } of node.attributes) {
    // The Content-Security-Policy allows styles only through the object model.
    if (name === "style") old.style.cssText = value;
    else old.setAttribute(name, value);
  }
  patchChildren(old, node);
}

/**
 * @template {HTMLElement} Styled
 * @param {Styled} element
 * @param {Partial<CSSStyleDeclaration>} style
 */
export function styled(element, style) {
  Object.assign(element.style, style);
  return element;
}

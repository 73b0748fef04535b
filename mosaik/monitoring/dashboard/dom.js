// Builds and updates elements. Text only ever becomes text nodes, so a report cannot inject markup.

/** Return an HTML element. Attributes and children that are null or false are left out. */
export function html(tag, attributes, ...children) {
  return fill(document.createElement(tag), attributes, children);
}

/** Return an SVG element, like `html`. */
export function svg(tag, attributes, ...children) {
  return fill(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);
}

/**
 * Give an element these children, and touch only what differs. Selected text and the focus survive, the
 * browser repaints little, and a screen reader announces a live region only when its text has changed.
 */
export function update(parent, ...children) {
  const wanted = toNodes(children);
  wanted.forEach((node, position) => {
    const current = parent.childNodes[position];
    if (!current) parent.append(node);
    else if (current.nodeName !== node.nodeName) current.replaceWith(node);
    else if (!current.isEqualNode(node)) copy(node, current);
  });
  while (parent.childNodes.length > wanted.length) parent.lastChild.remove();
}

function copy(source, target) {
  if (source.nodeType === Node.TEXT_NODE) {
    target.data = source.data;
    return;
  }
  for (const name of target.getAttributeNames()) {
    if (!source.hasAttribute(name)) target.removeAttribute(name);
  }
  for (const { name, value } of source.attributes) {
    if (target.getAttribute(name) !== value) target.setAttribute(name, value);
  }
  update(target, ...source.childNodes);
}

function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (isPresent(value)) element.setAttribute(name, value);
  }
  element.append(...toNodes(children));
  return element;
}

function toNodes(children) {
  return children
    .flat(Infinity)
    .filter(isPresent)
    .map((child) => (child instanceof Node ? child : document.createTextNode(child)));
}

function isPresent(value) {
  return value !== null && value !== undefined && value !== false;
}

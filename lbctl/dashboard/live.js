// Filters the tables and keeps the page current. The page also works without this script.
'use strict';

const POLL_MS = 1000;
const TIMEOUT_MS = 15000;
const filter = document.querySelector('input');
const main = document.querySelector('main');
const verdict = document.getElementById('verdict');
let readAt = performance.timeOrigin - 1000 * main.dataset.age;

// A number or an IP matches only as a whole, so n1 does not find n10. Of a path, only the summary is searched.
function applyFilter() {
  const wanted = filter.value.trim();
  const start = /^\d/.test(wanted) ? '\\b' : '';
  const end = /\d$|:\w+$/.test(wanted) ? '\\b' : '';
  const pattern = new RegExp(start + RegExp.escape(wanted) + end, 'i');
  for (const row of main.querySelectorAll('[data-key]')) {
    const parts = [...row.childNodes].map(part => part.querySelector?.('summary') ?? part);
    row.hidden = !parts.some(part => pattern.test(part.textContent));
  }
  const hasMatch = main.querySelector('[data-key]:not([hidden])');
  document.querySelector('output').value = wanted && !hasMatch ? 'Nothing matches.' : '';
}

function childrenByKey(parent) {
  const children = new Map();
  for (const child of parent.childNodes) {
    let key = `${child.nodeName} ${child.dataset?.key ?? child.id}`;
    while (children.has(key)) key += '+';
    children.set(key, child);
  }
  return children;
}

// Changes only the nodes that differ. The others keep the reader's place, focus, selection and opened paths.
function update(shown, fresh) {
  if (shown.isEqualNode(fresh)) return;
  shown.nodeValue = fresh.nodeValue;
  for (const {name, value} of fresh.attributes ?? []) shown.setAttribute(name, value);
  const shownChildren = childrenByKey(shown);
  const freshChildren = childrenByKey(fresh);
  for (const [key, child] of shownChildren) if (!freshChildren.has(key)) child.remove();
  let next = shown.firstChild;
  for (const [key, freshChild] of freshChildren) {
    const child = shownChildren.get(key) ?? freshChild;
    update(child, freshChild);
    if (child !== next) shown.insertBefore(child, next);
    next = child.nextSibling;
  }
}

function markStale(why) {
  verdict.className = 'stale';
  verdict.textContent = `STALE: ${why}`;
}

// It has its own timer, so the age grows while a request hangs.
function showAge() {
  const age = Math.floor((Date.now() - readAt) / 1000);
  document.getElementById('age').textContent = age;
  if (age >= main.dataset.staleAfter && verdict.className !== 'stale') markStale(main.dataset.overdue);
}

async function get(path) {
  const response = await fetch(path, {signal: AbortSignal.timeout(TIMEOUT_MS)});
  if (!response.ok) throw new Error(response.statusText);
  return response.text();
}

async function refresh() {
  try {
    // Without requests, lbctl stops reading the cluster.
    if (!document.hidden && await get('revision') !== main.dataset.revision) {
      const askedAt = Date.now();
      const page = new DOMParser().parseFromString(await get('.'), 'text/html');
      update(main, page.querySelector('main'));
      readAt = askedAt - 1000 * main.dataset.age;
      applyFilter();
      showAge();
    }
  } catch {
    markStale('lbctl dashboard is not responding');
    main.dataset.revision = '';
  }
  setTimeout(refresh, POLL_MS);
}

filter.addEventListener('input', applyFilter);
document.addEventListener('visibilitychange', showAge);
setInterval(showAge, POLL_MS);
refresh();

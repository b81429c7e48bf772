// Filters the tables and keeps the page current. The page also works without this script.
'use strict';

const POLL_MS = 2000;
const TIMEOUT_MS = 15000;
const filter = document.querySelector('input');
let readAt = Date.now() - 1000 * document.getElementById('age').textContent;

function applyFilter() {
  const wanted = filter.value.trim().toLowerCase();
  for (const row of document.querySelectorAll('tbody tr')) {
    row.hidden = wanted !== '' && !row.textContent.toLowerCase().includes(wanted);
  }
}

async function get(path) {
  const response = await fetch(path, {signal: AbortSignal.timeout(TIMEOUT_MS)});
  if (!response.ok) throw new Error(response.statusText);
  return response.text();
}

async function refresh() {
  if (document.hidden) {  // Without requests, lbctl stops reading the cluster.
    document.addEventListener('visibilitychange', refresh, {once: true});
    return;
  }
  const main = document.querySelector('main');
  try {
    const [revision, at, age] = (await get('revision')).split(' ');
    if (revision !== main.dataset.revision) {
      const page = new DOMParser().parseFromString(await get('.'), 'text/html');
      for (const opened of document.querySelectorAll('details[open]')) {
        page.getElementById(opened.id)?.setAttribute('open', '');
      }
      main.replaceWith(page.querySelector('main'));
      applyFilter();
    }
    readAt = Date.now() - 1000 * age;
    document.getElementById('at').textContent = at;
  } catch {
    const verdict = document.getElementById('verdict');
    verdict.className = 'stale';
    verdict.textContent = 'STALE: lbctl dashboard is not responding';
    main.dataset.revision = '';
  }
  document.getElementById('age').textContent = Math.round((Date.now() - readAt) / 1000);
  setTimeout(refresh, POLL_MS);
}

filter.parentElement.hidden = false;
filter.addEventListener('input', applyFilter);
refresh();

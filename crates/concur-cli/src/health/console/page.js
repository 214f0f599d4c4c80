// Fetches the chosen view every second, and merges it into the document so that focus, selection and scroll position survive.
'use strict';

const POLL_MS = 1000, TIMEOUT_MS = 5000;
const [view, filter, notice, cause, detail] = ['view', 'filter', 'notice', 'cause', 'detail'].map(id => document.getElementById(id));
const tabs = [...document.querySelectorAll('nav button')];
let timer, latestRequest = 0, measuredAt = null;

// The fragment holds the token and the chosen view. Browsers never send it.
const readState = () => ({ token: '', view: 'cluster', filter: '', page: '0', depth: '1', ...Object.fromEntries(new URLSearchParams(location.hash.slice(1))) });

function navigate(changes, method) {
  history[method](null, '', `#${new URLSearchParams({ ...readState(), ...changes })}`);
  refresh();
}

// Rows change their order. The row that has the focus or the selection must stay with its subject, so the others move around it.
function alignRows(old, fresh) {
  const rows = [...old.rows];
  const rowOf = node => rows.find(row => row.contains(node));
  const held = rowOf(document.activeElement) ?? (getSelection().isCollapsed ? null : rowOf(getSelection().anchorNode));
  if (!held) return;

  const hasSameName = row => row.cells[0].textContent === held.cells[0].textContent;
  const target = [...fresh.rows].filter(hasSameName)[rows.filter(hasSameName).indexOf(held)];
  if (!target) {
    // Its subject is gone, and a key must not act on another.
    if (held.contains(document.activeElement)) document.activeElement.blur();
    return;
  }
  while (held.sectionRowIndex > target.sectionRowIndex) held.after(held.previousSibling);
  while (held.sectionRowIndex < target.sectionRowIndex) held.before(held.nextSibling ?? document.createElement('tr'));
}

// Makes the children of `old` equal to those of `fresh`. Selected text keeps its value until it is released.
function merge(old, fresh) {
  if (old.nodeName === 'TBODY') alignRows(old, fresh);
  const [olds, freshes] = [[...old.childNodes], [...fresh.childNodes]];
  olds.slice(freshes.length).forEach(node => node.remove());
  freshes.forEach((node, index) => {
    const current = olds[index];
    if (!current) return old.append(node);
    if (current.isEqualNode(node)) return;
    if (current.nodeName !== node.nodeName) return current.replaceWith(node);
    if (node.nodeType === Node.TEXT_NODE) {
      if (getSelection().isCollapsed || !getSelection().containsNode(current, true)) current.data = node.data;
      return;
    }
    for (const name of current.getAttributeNames()) if (!node.hasAttribute(name)) current.removeAttribute(name);
    for (const { name, value } of node.attributes) if (current.getAttribute(name) !== value) current.setAttribute(name, value);
    merge(current, node);
  });
}

function showNotice(headline, reason = '') {
  const seconds = Math.round((Date.now() - measuredAt) / 1000);
  const age = measuredAt === null ? '' : `What you see is ${seconds < 120 ? `${seconds} s` : `${Math.round(seconds / 60)} min`} old. `;
  notice.hidden = !headline;
  if (cause.textContent !== headline) cause.textContent = headline;
  detail.textContent = age + reason;
}

async function refresh() {
  clearTimeout(timer);
  const state = readState(), request = ++latestRequest;
  const tab = tabs.find(tab => tab.dataset.view === state.view) ?? tabs[0];
  tabs.forEach(other => other.setAttribute('aria-current', other === tab));
  filter.disabled = tab.dataset.view === 'history';
  if (filter.value !== state.filter) filter.value = state.filter;
  let status = 0, reply = null;
  try {
    const url = `/views/${tab.dataset.view}?filter=${encodeURIComponent(state.filter)}&page=${encodeURIComponent(state.page)}&depth=${Number(state.depth)}`;
    const response = await fetch(url, { headers: { 'concur-console-token': encodeURIComponent(state.token) }, signal: AbortSignal.timeout(TIMEOUT_MS) });
    status = response.status;
    if (response.ok) reply = await response.json();
  } catch {
    // The notice below reports it.
  }
  if (request !== latestRequest) return;
  if (reply) {
    const template = document.createElement('template');
    template.innerHTML = reply.html;
    if (view.dataset.shown !== tab.dataset.view) view.replaceChildren();
    view.dataset.shown = tab.dataset.view;
    merge(view, template.content);
    measuredAt = reply.age_ms === null ? null : Date.now() - reply.age_ms;
    if (reply.error) showNotice('The console has lost the cluster, and keeps trying.', `Cause: ${reply.error}`);
    else showNotice(reply.is_stale ? 'Waiting for the cluster.' : '');
  } else if (status === 401) {
    showNotice('The token is missing or wrong.', 'Open the whole address that concur console printed; it changes with every start.');
  } else {
    showNotice('The page has lost its server, and keeps trying.', 'Check that concur console still runs.');
  }
  if (!document.hidden) timer = setTimeout(refresh, reply?.age_ms === null ? POLL_MS / 4 : POLL_MS);
}

document.addEventListener('click', event => {
  const data = event.target.closest('button')?.dataset ?? {};
  if (data.view) {
    getSelection().removeAllRanges();
    navigate({ view: data.view, filter: decodeURIComponent(data.filter ?? ''), page: 0 }, 'pushState');
  } else if (data.page || data.depth) {
    getSelection().removeAllRanges();
    navigate(data, 'replaceState');
  }
});
filter.addEventListener('input', () => navigate({ filter: filter.value, page: 0 }, 'replaceState'));
document.addEventListener('visibilitychange', () => document.hidden || refresh());
addEventListener('hashchange', refresh);
refresh();

// The theme follows the system until the reader chooses the other one.

import { find } from './dom.js';

const KEY = 'ringfence-theme';

/** Browsers may deny storage; a choice then lasts until the page closes. @param {(storage: Storage) => unknown} use */
function withStorage(use) {
  try {
    return use(localStorage);
  } catch {
    return null;
  }
}

export function startTheme() {
  const system = matchMedia('(prefers-color-scheme: dark)');
  const button = find('#theme');
  let chosen = withStorage((storage) => storage.getItem(KEY));
  const isDark = () => (chosen ? chosen === 'dark' : system.matches);
  const apply = () => {
    document.documentElement.dataset.theme = isDark() ? 'dark' : 'light';
    button.setAttribute('aria-pressed', String(isDark()));
  };
  button.addEventListener('click', () => {
    const theme = isDark() ? 'light' : 'dark';
    chosen = (theme === 'dark') === system.matches ? null : theme;
    withStorage((storage) => (chosen ? storage.setItem(KEY, theme) : storage.removeItem(KEY)));
    apply();
  });
  system.addEventListener('change', apply);
  apply();
}

// Converts between the coordinator's own paths, such as `/jobs` and `/v1/jobs`, and URLs in the
// browser. They differ because a reverse proxy may serve the dashboard under a prefix that the
// coordinator does not know. All other modules use the coordinator's paths.

/** The dashboard's root URL, ending with a slash. This file is served as `assets/address.js`. */
const ROOT = new URL('..', import.meta.url);

/**
 * The URL at which this browser reaches a path of the coordinator.
 * @param {string} path begins with a slash, and may have a query
 * @returns {string}
 */
export function toUrl(path) {
  return `${ROOT.href}${path.slice(1)}`;
}

/**
 * The inverse of `toUrl`.
 * @param {string} url
 * @returns {?string} null if the URL is outside the dashboard, such as a bare `#fragment`
 */
export function toPath(url) {
  return url.startsWith(ROOT.href) ? url.slice(ROOT.href.length - 1) : null;
}

/**
 * The path in the address bar, without the prefix, the query and the fragment.
 * @returns {string}
 */
export function currentPath() {
  return location.pathname.slice(ROOT.pathname.length - 1);
}

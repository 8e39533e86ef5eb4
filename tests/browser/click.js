// How tests click on a page whose content is still moving.

/**
 * Checks that the mouse can reach the element, then clicks it in a single event.
 *
 * Playwright's own click is a press and a release at fixed coordinates. If a response arrives
 * between the two and moves the element, the click is lost without an error. That click is safe
 * only for elements that stay in place, such as the navigation and the buttons of a dialog.
 */
export async function click(locator) {
  await locator.click({ trial: true });
  await locator.dispatchEvent('click');
}

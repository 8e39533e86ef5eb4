// Keeps real clicks from getting lost on a page whose content is still moving.

/**
 * Makes the element that receives a press of the mouse also receive its release.
 *
 * Playwright checks that the press hits the element, and releases at the same coordinates. If a
 * response moves the element between the two, the click would be lost without an error.
 * @param {import('playwright-core').Page} page
 */
export async function capturePointerOnPress(page) {
  await page.addInitScript(() => {
    window.addEventListener('pointerdown', (event) => event.target.setPointerCapture(event.pointerId));
  });
}

// What is known about one job while somebody looks at it.

import { Refused, insist } from '../../api/ask.js';
import { newestEvents } from '../../api/events.js';
import { follow, watch } from '../../api/live.js';
import { isOver } from '../../parts/state.js';
import { makeCurves } from './curves.js';
import { makeImages } from './images.js';
import { TELLING } from './outages.js';

/** Curves and generations grow slowly; what is new stands in the job itself. */
const EVERY_MS = 5_000;
const MOST_EVENTS = 500;

/**
 * Keeps `{ job, history, curves, images, happened, interruptions, refused }` up to date until `signal` ends it, and calls `changed` each time; what has
 * not come yet is null. `wentOn(event)` says whether steps ended after an event, `look()` asks for the job at once.
 */
export function followJob({ id, path, signal, changed }) {
  const known = { job: null, history: null, curves: makeCurves(changed), refused: null };
  known.images = makeImages({ path, signal, changed });
  known.happened = newestEvents({ signal, changed, job: id, most: MOST_EVENTS });
  known.interruptions = newestEvents({ signal, changed, job: id, kinds: TELLING, most: MOST_EVENTS });
  /** The newest of these events that was known when steps were seen to end, the last two times: once may be news from before it. */
  let moves = [0, 0];
  known.wentOn = ({ number }) => moves[0] >= number;

  const take = (job) => {
    if (known.job && job.progress?.step > (known.job.progress?.step ?? 0)) moves = [moves[1], known.interruptions.events?.at(-1)?.number ?? 0];
    known.job = job;
    known.curves.follow(job);
    known.images.follow(job);
    changed();
    return !isOver(job);
  };
  known.look = () => insist(path, { signal }).then((job) => job && take(job));

  /** Asks until the job is over, and once more: the last steps are recorded a moment later. */
  const keepAsking = (what, keep) => {
    let wasOver = false;
    const takeOn = (answer) => {
      keep(answer);
      changed();
      const goesOn = !wasOver;
      wasOver = isOver(known.job);
      return goesOn;
    };
    watch(`${path}${what}`, { signal, everyMs: EVERY_MS, take: takeOn });
  };
  const begin = async (first) => {
    if (!first) return;
    take(first);
    keepAsking('/curve', known.curves.learn);
    keepAsking('/history', (history) => { known.history = history; });
    if (!isOver(first)) await follow(() => `${path}/live`, { signal, event: 'job', take });
    // Its workers end a moment later, and somebody may resume it.
    await watch(path, { signal, everyMs: EVERY_MS, take: (job) => !take(job) });
    if (!signal.aborted && !isOver(known.job)) begin(known.job);
  };
  insist(path, { signal }).then(begin, (error) => {
    if (!(error instanceof Refused)) throw error;
    known.refused = error;
    changed();
  });
  return known;
}

// How a job's loss, accuracy and speed go, with what is told between two answers of the coordinators.

import { now } from '../../api/clock.js';
import { testAccuracies } from '../../api/jobs.js';
import { chart } from '../../parts/chart.js';
import { empty, loading } from '../../parts/panel.js';
import { h } from '../../view/draw.js';
import { loss, number, percent, percentTick, short } from '../../view/words.js';

/** Points since the last whole curve; about as many as come until the next. */
const MOST_NEW = 500;

/** Values of metrics may lie close together. */
const tick = (value) => (Math.abs(value) < 10 ? String(Number(value.toPrecision(3))) : short(value));

export function makeCurves() {
  /** Null until it is known. */
  let curve = null;
  let fresh = [];
  let evaluations = [];
  let series = null;

  /** Points are made anew only when something came: charts redraw what is new to them. */
  const drawn = () => {
    if (series) return series;
    const points = [...(curve ?? []), ...fresh];
    const of = (value) => points.map((point) => [point.step, point[value]]);
    const tests = (value) => evaluations.map((evaluation) => [evaluation.step, value(evaluation)]);
    series = {
      loss: [
        { name: 'training', color: 'series-1', points: of('loss') },
        { name: 'test', color: 'series-2', dots: true, points: tests((one) => one.loss) },
      ],
      accuracy: [
        { name: 'training', color: 'series-1', points: of('accuracy') },
        { name: 'test', color: 'series-2', dots: true, points: testAccuracies(evaluations) },
      ],
      speed: [{ name: 'images/s', color: 'series-3', points: of('images_per_second') }],
      own: Object.keys(evaluations.at(-1)?.metrics ?? {}).map((name) => ({ name, series: metric(name) })),
    };
    return series;
  };

  /** One that the network has of its own. */
  const metric = (name) => [['test', 'series-2', 'metrics'], ['validation', 'series-3', 'validation_metrics']].flatMap(([split, color, values]) => {
    const points = evaluations.map((evaluation) => [evaluation.step, evaluation[values][name] ?? null]).filter(([, value]) => value !== null);
    return points.length === 0 ? [] : [{ name: split, color, dots: true, points }];
  });

  return {
    /** The whole curve. */
    learn({ points }) {
      curve = points;
      const last = points.at(-1)?.step ?? -1;
      fresh = fresh.filter((point) => point.step > last);
      series = null;
    },

    /** What the job says of its newest step. */
    follow({ progress, evaluations: known }) {
      if (known.length !== evaluations.length) series = null;
      evaluations = known;
      const last = fresh.at(-1) ?? curve?.at(-1);
      if (!progress || progress.step === last?.step || progress.step === 0) return;
      // A job that went back to a checkpoint takes the steps after it out of its history.
      curve = curve?.filter((point) => point.step < progress.step) ?? null;
      fresh = fresh.filter((point) => point.step < progress.step).slice(-MOST_NEW);
      const { step, loss: value, accuracy, images_per_second } = progress;
      fresh.push({ step, unix_ms: now(), loss: value, accuracy, images_per_second });
      series = null;
    },

    view(generations) {
      const { loss: losses, accuracy, speed, own } = drawn();
      if (losses[0].points.length === 0) return curve ? empty('No steps yet.') : loading();
      const marks = generations.filter((one) => one.start_step > 0).map((one) => ({ x: one.start_step }));
      const common = { group: 'job', marks, wordsOfX: (step) => `step ${number(step)}` };
      return [h('div', { class: 'charts' },
        chart({ ...common, name: 'Loss', series: losses, words: (value, isTick) => (isTick ? short(value) : loss(value)) }),
        accuracy[0].points.at(-1)[1] !== null && chart({ ...common, name: 'Accuracy', series: accuracy, words: (value, isTick) => (isTick ? percentTick(value) : percent(value)) }),
        chart({ ...common, name: 'Throughput', fromZero: true, series: speed, words: (value, isTick) => (isTick ? short(value) : number(value)) })),
      own.length > 0 && h('div', { class: 'charts', 'aria-label': 'Metrics of the network' },
        own.map(({ name, series: points }) => chart({ ...common, name, series: points, words: (value, isTick) => (isTick ? tick(value) : loss(value)) }))),
      marks.length > 0 && h('p', { class: 'soft' }, 'Dotted lines: a new generation takes over.')];
    },
  };
}

// What specs say differently. Pure.

/** `[key, ...values]` for each key with different values, like `optimizer.learning_rate`; undefined where a spec lacks it. */
export function differences(...specs) {
  return rows(specs).filter((row) => !isSame(row));
}

/** How many keys say the same. */
export function sameKeys(...specs) {
  return rows(specs).filter(isSame).length;
}

const isSame = ([, first, ...others]) => others.every((value) => value === first);

function rows(specs) {
  const all = specs.map((spec) => flat(spec));
  const keys = new Set(all.flatMap((values) => [...values.keys()]));
  return [...keys].map((key) => [key, ...all.map((values) => values.get(key))]);
}

export function flat(spec, prefix = '', into = new Map()) {
  for (const [name, value] of Object.entries(spec)) {
    const isTable = value !== null && typeof value === 'object' && !Array.isArray(value);
    if (isTable) flat(value, `${prefix}${name}.`, into);
    else into.set(`${prefix}${name}`, JSON.stringify(value));
  }
  return into;
}

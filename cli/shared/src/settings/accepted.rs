//! A worker refuses a spec that differs from its script's Trainer or pipeline, since the spec may
//! be older than an edit of the script. A value from `--set` is the user's choice, so its key is
//! added to `python.accept`.

use toml_edit::{Array, DocumentMut, Item, TableLike};

use super::Setting;

/// The keys that `worker/python/convoy_worker/frameworks/recipe.py` compares with a Trainer.
const TRAINER_KEYS: [&str; 13] = [
    "python.clip_norm",
    "python.load_best",
    "python.sampler",
    "training.best_by",
    "training.best_is",
    "training.data_shards",
    "training.drop_last",
    "training.epochs",
    "training.evaluate_every_steps",
    "training.global_batch",
    "training.patience",
    "training.precision",
    "training.steps",
];

/// The keys that `worker/python/convoy_worker/data/pipelines/stream.py` compares with a pipeline.
const PIPELINE_KEYS: [&str; 3] = ["data.sources", "data.test", "data.train"];

/// Adds those keys of `settings` to `python.accept` that the script may imply.
pub(super) fn accept_keys(settings: &[Setting], document: &mut DocumentMut) {
    let python = document.as_table_mut().get_mut("python");
    let Some(python) = python.and_then(Item::as_table_like_mut) else {
        return;
    };
    for key in settings.iter().map(Setting::key) {
        let is_of_trainer = is_on(python, "main") && TRAINER_KEYS.contains(&key.as_str());
        let is_of_pipeline = is_on(python, "decode") && PIPELINE_KEYS.contains(&key.as_str());
        if !(is_of_trainer || is_of_pipeline) {
            continue;
        }
        let names = python
            .entry("accept")
            .or_insert(toml_edit::value(Array::new()));
        // Parsing the spec reports a value that is not a list.
        if let Some(names) = names.as_array_mut()
            && !names.iter().any(|name| name.as_str() == Some(&key))
        {
            names.push(key);
        }
    }
}

fn is_on(table: &dyn TableLike, key: &str) -> bool {
    table.get(key).and_then(Item::as_bool) == Some(true)
}

#[cfg(test)]
mod tests {
    use crate::settings::parse_spec;

    fn accepted(python_keys: &str, settings: &[&str]) -> Vec<String> {
        let text = format!(
            "name = 'a'\ncheckpoints.folder = 'c'\ntraining = {{ epochs = 1, global_batch = 4 }}\n\
             [python]\nscript = 'a.py'\n{python_keys}"
        );
        let settings = Vec::from_iter(settings.iter().map(|text| text.parse().unwrap()));
        let spec = parse_spec(text.as_bytes(), "a.toml", &settings).unwrap();
        spec.python.unwrap().accept
    }

    #[test]
    fn setting_accepts_its_own_difference_from_a_trainer() {
        let trainer = "main = true\n";
        let settings = ["training.epochs=3", "training.seed=1", "training.epochs=4"];
        assert_eq!(accepted(trainer, &settings), ["training.epochs"]);
        let with_list = format!("{trainer}accept = ['strategy']");
        assert_eq!(
            accepted(&with_list, &settings),
            ["strategy", "training.epochs"]
        );
        assert!(accepted("", &settings).is_empty());
    }
}

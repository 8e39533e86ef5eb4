//! Which built-in task `convoy new` chooses for a table.

use convoy_common::spec::TaskName;

use super::{Choices, Files, Scene, Set, with_fruit};

fn task_of(label: impl Fn(&Set<'_>, &Scene) -> String) -> Option<(TaskName, u32)> {
    with_fruit(|set| {
        set.images("{s}/{i}.png");
        set.table_with("{s}.csv", "image,labels", |scene| {
            format!("{{i}}.png,\"{}\"", label(set, scene))
        });
        let found = Files::default().recognise_task(set.root, None, None, &Choices::default());
        found.unwrap().1.map(|data| (data.task, data.classes))
    })
}

#[test]
fn lists_of_classes_are_several_labels_with_any_separator() {
    for separator in [";", "|", ", ", " "] {
        let list = |set: &Set<'_>, scene: &Scene| {
            let names = scene.objects.iter().map(|object| set.name(object));
            Vec::from_iter(names).join(separator)
        };
        assert_eq!(
            task_of(list),
            Some((TaskName::MultiLabel, 3)),
            "{separator:?}"
        );
    }
}

#[test]
fn labels_that_may_be_lists_get_a_note() {
    for (last, expected) in [("red;green", true), ("green apple", false)] {
        with_fruit(|set| {
            set.images("{s}/{i}.png");
            set.table_with("{s}.csv", "image,labels", |scene| {
                format!("{{i}}.png,{}", ["red", "blue", last][scene.class()])
            });
            let found = Files::default().recognise_task(set.root, None, None, &Choices::default());
            let notes = found.unwrap().0.notes.concat();
            assert_eq!(notes.contains("--task multi_label"), expected, "{last}");
        });
    }
}

#[test]
fn names_of_several_words_stay_one_class() {
    for names in [
        ["tench, Tinca tinca", "goldfish", "hen"],
        ["red apple", "green apple", "red pepper"],
        ["terrier", "fox terrier", "red fox"],
    ] {
        assert_eq!(
            task_of(|_, scene| names[scene.class()].to_owned()),
            None,
            "{names:?}"
        );
    }
}

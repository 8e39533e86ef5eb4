//! Tests of the specs that `convoy new` writes for datasets.

use convoy_common::spec::Freeze;

use super::*;

fn spec_for(name: &str, folder: &Path, network: &NetworkTemplate) -> String {
    render_spec(name, &ImagesSpec::new(folder.into(), None), network, None).unwrap()
}

#[test]
fn exported_network_sets_file_and_image_size_and_is_frozen_only_if_trained() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("net.graph");
    let mut description = convoy_network::example::description([3, 96, 96], 4);
    for is_trained in [false, true] {
        description["is_trained"] = is_trained.into();
        let text = description.to_string();
        convoy_network::example::write_with_description(&file, &text, 3, 4).unwrap();
        let network_template = NetworkTemplate::exported(&file, false, false).unwrap();
        let text = spec_for("x", folder.path(), &network_template);
        let model = JobSpec::parse(&text, "x.toml").unwrap().model;
        assert_eq!(model.file.as_deref(), Some(file.as_path()));
        assert_eq!(model.freeze == Freeze::Backbone, is_trained, "{text}");
        assert!(text.contains("image_size = 96"), "{text}");
    }
}

#[test]
fn any_folder_name_gives_a_valid_spec() {
    for (folder, expected) in [
        ("/data/Flowers 2026", "flowers-2026"),
        ("/", "images"),
        ("https://example.com/a.tar?sig=se/cret", "a-tar"),
        ("/data/\"x\" \\ y", "x----y"),
        ("/data/\u{82b1}", "images"),
    ] {
        let name = job_name(Path::new(folder));
        assert_eq!(name, expected);
        let text = spec_for(
            &name,
            Path::new(folder),
            &NetworkTemplate::classifier(false),
        );
        let mut parsed = JobSpec::parse(&text, "job.toml").unwrap();
        parsed.resolve_paths(Path::new("/elsewhere"));
        assert!(text.contains("test_share"), "{text}");
        assert!(parsed.elastic.learn_timeouts);
    }
}

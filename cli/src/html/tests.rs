use convoy_data::Drawing;
use convoy_replay::picture::Picture;

use super::gallery::{Card, Gallery};
use super::*;

const MARKUP: &str = "\"><i>";

/// Fails if the dashboard has renamed a class that the page relies on.
pub(crate) fn assert_classes_are_styled(html: &str) {
    for rest in html.split("class=\"").skip(1) {
        let (classes, _) = rest.split_once('"').unwrap();
        for class in classes.split(' ') {
            let selector = format!(".{class}");
            let continues = |letter: char| letter.is_alphanumeric() || letter == '-';
            let mut uses = STYLE.split(&selector).skip(1);
            assert!(uses.any(|rest| !rest.starts_with(continues)), "{class}");
        }
    }
}

fn render(card: Card<'_>, class_names: &[String]) -> String {
    let gallery = Gallery {
        measures: &[],
        class_names,
        cards: vec![card],
    };
    gallery.render()
}

fn card_with_file(file: &str) -> String {
    let card = Card {
        file: Some(file),
        ..Card::default()
    };
    render(card, &[])
}

/// Has a box of class 1 over its top right quarter, and a mask with class 2.
fn annotated_picture() -> Picture {
    let mut picture = Picture::from_planes(&[0.0; 8], [1, 2, 4]).unwrap();
    picture.add_boxes([([2.0, 0.0, 4.0, 1.0], 1)].into_iter());
    picture.add_class_mask(&[2.0; 8], Drawing::mask_colour);
    picture
}

#[test]
fn page_allows_only_its_own_script_and_loads_nothing() {
    let html = sortable_page("title", "");
    let (_, rest) = html.split_once("<script type=\"module\">").unwrap();
    let (script, _) = rest.split_once("</script>").unwrap();
    let hash = BASE64_STANDARD.encode(Sha256::digest(script));
    assert!(html.contains(&format!("; script-src 'sha256-{hash}'\"")));
    assert!(!html.contains("url(") && !html.contains("@import"));
    assert!(!page("title", "").contains("script-src"));
}

#[test]
fn names_of_files_and_classes_stay_text() {
    let picture = annotated_picture();
    let card = Card {
        file: Some(MARKUP),
        picture: Some(&picture),
        label: Some(MARKUP.to_owned()),
        prediction: Some(MARKUP.to_owned()),
        ..Card::default()
    };
    let html = render(card, &vec![MARKUP.to_owned(); 3]);
    assert!(!html.contains("<i>"), "{html}");
    assert!(html.contains("title=\"&quot;&gt;&lt;i&gt;\""), "{html}");
}

#[test]
fn boxes_and_masks_lie_on_the_picture_and_are_named() {
    let picture = annotated_picture();
    let card = Card {
        picture: Some(&picture),
        ..Card::default()
    };
    let html = render(card, &["ant".to_owned(), "bee".to_owned()]);
    assert!(html.contains("inset: 0.0% 0.0% 50.0% 50.0%"), "{html}");
    assert!(html.contains("<span>bee</span>") && html.contains("class 2"));
    assert!(html.contains("<img class=\"mask\"") && html.contains("Boxes and masks"));
    assert_classes_are_styled(&html);
}

#[test]
fn caption_is_short_and_unfolds_to_the_whole_path() {
    let html = card_with_file("/absent/train/bee/1.png");
    assert!(html.contains("<summary>bee/1.png</summary>"), "{html}");
    assert!(html.contains(">/absent/train/bee/1.png</code>"), "{html}");
    assert_classes_are_styled(&html);
}

#[test]
fn only_files_on_this_machine_are_linked() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("a \"#1?.png");
    std::fs::write(&file, "").unwrap();
    let html = card_with_file(file.to_str().unwrap());
    assert!(html.contains("href=\"file:///"), "{html}");
    assert!(html.contains("/a%20%22%231%3F.png\">original"), "{html}");

    let member = file.join("in-an-archive.png");
    for absent in [member.to_str().unwrap(), "s3://bucket/1.png"] {
        assert!(!card_with_file(absent).contains("href"), "{absent}");
    }
}

#[test]
fn only_keys_that_samples_have_are_offered_for_sorting() {
    let html = card_with_file("1.png");
    assert!(html.contains(">File</button>") && !html.contains(">Label</button>"));
    let keys = "data-keys=\"[null,null,&quot;1.png&quot;,0]\"";
    assert!(html.contains(keys), "{html}");
}

//! Tests of manifests: tables such as `metadata.csv` that give the class of each image.

use super::*;

/// Writes three images, `a.png` to `sub/c.png`, and a manifest called `name`.
fn write_dataset(name: &str, manifest: &[u8]) -> TempDir {
    let folder = TempDir::new().unwrap();
    for (file, colour) in [("a.png", RED), ("b.png", BLUE), ("sub/c.png", RED)] {
        write(
            folder.path(),
            file,
            &encode_image(&solid_image(colour), ImageFormat::Png),
        );
    }
    write(folder.path(), name, manifest);
    folder
}

/// The labels in the order of the manifest, and the names of the classes.
fn read(name: &str, manifest: &[u8]) -> (Vec<u32>, Vec<String>) {
    let folder = write_dataset(name, manifest);
    let root = folder.path().to_path_buf();
    let splits = open(&spec(root.clone(), Some(root)), None).unwrap();
    let train = splits.train;
    let labels = (0..train.len()).map(|index| train.get(index, None).unwrap().label.unwrap());
    (labels.collect(), train.class_names().to_vec())
}

#[test]
fn all_manifest_formats_are_read_in_row_order() {
    let names = vec!["blue".to_owned(), "red".to_owned()];
    let expected = (vec![1, 0, 1], names);
    let tables: [(&str, &str); 6] = [
        (
            "metadata.csv",
            "sep=;\nFile Name;Label\na.png;red\nb.png;blue\n;\nsub/c.png;red\n;\n",
        ),
        (
            "metadata.csv",
            "file_name,label\na.png,red\nb.png,blue\nsub/c.png,red\n",
        ),
        (
            "metadata.csv",
            "id;Label;File_Name\r\n1;red;a.png\r\n2;blue;b.png\r\n3;\"red\";sub\\c.png\r\n",
        ),
        (
            "metadata.tsv",
            "filename\tclass\na.png\tred\nb.png\tblue\nsub/c.png\tred",
        ),
        (
            "metadata.csv",
            "\u{feff}file_name,label\na.png, red\nb.png, blue\nsub/c.png, red\n\n",
        ),
        (
            "metadata.jsonl",
            "{\"file_name\": \"a.png\", \"label\": \"red\"}\n\n{\"file_name\": \"b.png\", \"label\": \"blue\"}\n{\"file_name\": \"sub/c.png\", \"label\": \"red\"}",
        ),
    ];
    for (name, text) in tables {
        assert_eq!(read(name, text.as_bytes()), expected, "{text}");
    }
    let utf16: Vec<u8> = tables[1]
        .1
        .encode_utf16()
        .flat_map(u16::to_le_bytes)
        .collect();
    assert_eq!(
        read("metadata.csv", &[&[0xff, 0xfe], &utf16[..]].concat()),
        expected
    );
}

#[test]
fn integer_labels_are_used_as_class_indexes() {
    let table = b"file_name,label\na.png,2\nb.png,0\nsub/c.png,2\n";
    let names = ["0", "1", "2"].map(str::to_owned);
    assert_eq!(read("metadata.csv", table), (vec![2, 0, 2], names.to_vec()));
}

#[test]
fn invalid_row_is_reported_with_its_line_number() {
    let error = |table: &str| {
        let folder = write_dataset("metadata.csv", table.as_bytes());
        open_error(&spec(folder.path().to_path_buf(), None))
    };
    let cases = [
        (
            "file_name,label\na.png,red\nd.png,blue\n",
            "line 3: there is no file \"d.png\"",
        ),
        (
            "file_name,label\na.png,red\nb.png\n",
            "line 3: there is no label",
        ),
        (
            "name,label\na.png,red\n",
            "line 1: there is no column \"file_name\"; the columns are \"name\", \"label\"",
        ),
    ];
    for (table, expected) in cases {
        let error = error(table);
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn integer_labels_are_indexes_only_if_unpadded_and_starting_at_0() {
    let classes = |labels: [&str; 3]| {
        let [a, b, c] = labels;
        let text = format!("file_name,label\na.png,{a}\nb.png,{b}\nsub/c.png,{c}\n");
        read("metadata.csv", text.as_bytes())
    };
    let strings = |names: &[&str]| names.iter().map(ToString::to_string).collect::<Vec<_>>();
    assert_eq!(
        classes(["0", "2", "0"]),
        (vec![0, 2, 0], strings(&["0", "1", "2"]))
    );
    assert_eq!(
        classes(["2019", "2020", "2019"]),
        (vec![0, 1, 0], strings(&["2019", "2020"]))
    );
    assert_eq!(
        classes(["00", "01", "00"]),
        (vec![0, 1, 0], strings(&["00", "01"]))
    );
}

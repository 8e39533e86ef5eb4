//! Layout recognition cases for tables from competitions, labelling tools and spreadsheets. In
//! patterns, `{s}` is the split, `{c}` the class, `{n}` its index and `{i}` the image id.

use super::*;

const TABLES: &[Case] = &[
    (
        "Kaggle",
        Class,
        NoSplits("sample_submission.csv"),
        |test_dataset| {
            test_dataset.write_images("train_images/{i}.png");
            test_dataset.write_images("test_images/{i}.png");
            test_dataset.write_table("train.csv", "image_id,label", "{i}.png,{n}");
            test_dataset.write_table("sample_submission.csv", "image_id,label", "{i}.png,0");
        },
    ),
    (
        "ids without an extension",
        Class,
        NoSplits("in \"test\""),
        |test_dataset| {
            test_dataset.write_images("train/{i}.png");
            write_extra_images(test_dataset, "test");
            test_dataset.write_table("labels.csv", "id,breed", "{i},{c}");
        },
    ),
    (
        "table over folders of days",
        Class,
        NoSplits(""),
        |test_dataset| {
            test_dataset.train().write_images("day1/{i}.png");
            test_dataset.test().write_images("day2/{i}.png");
            test_dataset.write_table_with("labels.csv", "file_name,label", |example| {
                format!("day{}/{{i}}.png,{{c}}", 1 + u8::from(example.is_test))
            });
        },
    ),
    (
        "one-hot columns",
        Class,
        NoSplits("test.csv"),
        |test_dataset| {
            test_dataset.write_images("images/{i}.png");
            test_dataset.write_table_with("train.csv", "image_id,apple,lime,plum", |example| {
                format!("{{i}},{}", ["1,0,0", "0,1,0", "0,0,1"][example.class()])
            });
            test_dataset
                .test()
                .write_table("test.csv", "image_id", "{i}");
        },
    ),
    (
        "two columns that may be the label",
        Class,
        Rejected("--column colour"),
        |test_dataset| {
            test_dataset.write_images("{i}.png");
            test_dataset.write_table("fruit.csv", "id,kind,colour", "{i},{c},{s}x");
        },
    ),
    ("split by a mark", Class, WithSplits(""), |test_dataset| {
        test_dataset.write_images("{i}.png");
        test_dataset.write_table_with("all.csv", "path,label,is_valid", |example| {
            format!("{{i}}.png,{{c}},{}", example.is_test)
        });
    }),
    (
        "file of all samples beside the splits",
        Class,
        WithSplits("all.csv"),
        |test_dataset| {
            test_dataset.write_images("{i}.png");
            test_dataset.write_table("all.csv", "file,label", "{i}.png,{c}");
            test_dataset.write_table("{s}.csv", "file,label", "{i}.png,{c}");
        },
    ),
    (
        "empty label beside a category",
        Class,
        NoSplits("1 row of \"metadata.csv\" skipped (no label): line 35"),
        |test_dataset| {
            test_dataset.write_images("{i}.png");
            write_extra_images(test_dataset, ".");
            test_dataset.write_table(
                "metadata.csv",
                "file_name,label,category",
                "{i}.png,{c},outdoor",
            );
            let text = fs::read_to_string(test_dataset.root.join("metadata.csv")).unwrap();
            test_dataset.write("metadata.csv", text + "other-im030.png,,outdoor\n");
        },
    ),
    ("1 and 1.0", Class, NoSplits(""), |test_dataset| {
        test_dataset.write_images("{i}.png");
        test_dataset.write_table_with("metadata.csv", "file_name,label", |example| {
            format!("{{i}}.png,{{n}}{}", if example.is_test { ".0" } else { "" })
        });
    }),
    (
        "decomposed file names",
        Class,
        NoSplits(""),
        |test_dataset| {
            test_dataset.write_images("cafe\u{301}_{i}.png");
            test_dataset.write_table("metadata.csv", "file_name,label", "caf\u{e9}_{i}.png,{c}");
        },
    ),
    ("Label Studio", Class, NoSplits(""), |test_dataset| {
        test_dataset.write_images("{i}.png");
        test_dataset.write_table(
            "export.csv",
            "annotation_id,annotator,choice,id,image",
            "{n},1,{c},{n},/data/upload/1/{i}.png",
        );
    }),
    (
        "quote that is never closed",
        Class,
        Rejected("line 26: a double quote"),
        |test_dataset| {
            test_dataset.write_images("{i}.png");
            test_dataset.write_table_with("metadata.csv", "file_name,label,note", |example| {
                format!(
                    "{{i}}.png,{{c}},{}ripe",
                    if example.id == "im024" { "\"" } else { "" }
                )
            });
        },
    ),
    (
        "broken table beside folders",
        Class,
        Rejected("UTF-8"),
        |test_dataset| {
            test_dataset.write_images("{s}x/{i}.png");
            test_dataset.write("labels.csv", b"file,label\nim000.png,lim\xf3n\n");
        },
    ),
    (
        "tags as zeros and ones",
        Tags,
        WithSplits(""),
        |test_dataset| {
            test_dataset.write_images("{s}/{i}.png");
            test_dataset.write_table_with("{s}/metadata.jsonl", "", |example| {
                json!({"file_name": "{i}.png", "labels": test_dataset.expected(example, Tags)})
                    .to_string()
            });
        },
    ),
    ("tags with spaces", Tags, WithSplits(""), |test_dataset| {
        test_dataset.write_images("{s}/{i}.png");
        test_dataset.write_table_with("{s}/metadata.csv", "image,tags", |example| {
            format!("{{i}}.png,{}", join_tags(test_dataset, example, " "))
        });
    }),
    ("a row for each tag", Tags, NoSplits(""), |test_dataset| {
        test_dataset.write_images("{i}.png");
        test_dataset.write_table_with("labels.csv", "image,label", |example| {
            test_dataset.object_lines(example, |name, _| format!("{{i}}.png,{name}"))
        });
    }),
    (
        "tags with bare commas",
        Tags,
        Rejected("3 cells, but the table has 2 columns"),
        |test_dataset| {
            test_dataset.write_images("{i}.png");
            test_dataset.write_table_with("metadata.csv", "file_name,labels", |example| {
                format!("{{i}}.png,{}", join_tags(test_dataset, example, ","))
            });
        },
    ),
    (
        "numbers with thousands",
        Number,
        NoSplits(""),
        |test_dataset| {
            test_dataset.write_images("{i}.png");
            test_dataset.write_table_with("metadata.csv", "file_name,value", |example| {
                format!("{{i}}.png,\"1,{}\"", example.number() - 1_000)
            });
        },
    ),
    ("boxes as fractions", Boxes, NoSplits(""), |test_dataset| {
        test_dataset.write_images("{i}.png");
        test_dataset.write_table_with(
            "boxes.csv",
            "image,class_id,x_center,y_center,width,height",
            |example| {
                Vec::from_iter(
                    test_dataset
                        .yolo(example)
                        .lines()
                        .map(|line| format!("{{i}},{}", line.replace(' ', ","))),
                )
                .join("\n")
            },
        );
    }),
    (
        "lists of the splits beside a table",
        Class,
        WithSplits(""),
        |test_dataset| {
            test_dataset.write_images("images/{i}.png");
            test_dataset.write_table("entries.csv", "Image Index,label", "{i}.png,{c}");
            test_dataset.write_table("{s}_list.txt", "", "{i}.png");
        },
    ),
    ("-1 for absent", Tags, NoSplits(""), |test_dataset| {
        test_dataset.write_images("{i}.png");
        test_dataset.write_table_with("attributes.csv", "image_id,apple,lime,plum", |example| {
            let flags = test_dataset
                .expected(example, Tags)
                .into_iter()
                .map(|flag| format!(",{}", 2.0 * flag - 1.0));
            format!("{{i}}.png{}", String::from_iter(flags))
        });
    }),
    (
        "rows of absent classes",
        Tags,
        NoSplits("33 rows skipped (class marked as absent"),
        |test_dataset| {
            test_dataset.write_images("{i}.png");
            test_dataset.write_table_with(
                "labels.csv",
                "ImageID,LabelName,Confidence",
                |example| {
                    test_dataset.object_lines(example, |name, _| format!("{{i}},{name},1"))
                        + "\n{i},quince,0"
                },
            );
        },
    ),
    (
        "corners without a header",
        Boxes,
        WithSplits("the box format is ambiguous"),
        |test_dataset| {
            test_dataset.write_images("{s}/{i}.png");
            test_dataset.write_table_with("{s}/_annotations.csv", "", |example| {
                test_dataset.object_lines(example, |name, [_, x, y, w, h]| {
                    format!("{{i}}.png,{x},{y},{},{},{name}", x + w, y + h)
                })
            });
        },
    ),
    ("Create ML", Boxes, NoSplits(""), |test_dataset| {
        test_dataset.write_images("{i}.png");
        let object = |rect @ [_, x, y, w, h]: &[u32; 5]| {
            let [x, y] = [2 * x + w, 2 * y + h].map(|doubled| f64::from(doubled) / 2.0);
            json!({"label": test_dataset.class_name(rect), "coordinates": {"x": x, "y": y, "width": w, "height": h}})
        };
        let row = |example: &Example| json!({"image": test_dataset.expand("{i}.png", example), "annotations": Vec::from_iter(example.objects.iter().map(object))});
        test_dataset.write(
            "export.json",
            json!(Vec::from_iter(test_dataset.examples.iter().map(row))).to_string(),
        );
    }),
];

#[test]
fn tables_are_read_whatever_their_columns_are_called() {
    check(TABLES);
}

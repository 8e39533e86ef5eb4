//! Tables as competitions, tools and spreadsheets write them.

use super::*;

const TABLES: &[Case] = &[
    ("Kaggle", Class, Whole("sample_submission.csv"), |set| {
        set.images("train_images/{i}.png");
        set.images("test_images/{i}.png");
        set.table("train.csv", "image_id,label", "{i}.png,{n}");
        set.table("sample_submission.csv", "image_id,label", "{i}.png,0");
    }),
    (
        "ids without an extension",
        Class,
        Whole("of \"test\""),
        |set| {
            set.images("train/{i}.png");
            strangers(set, "test");
            set.table("labels.csv", "id,breed", "{i},{c}");
        },
    ),
    ("table over folders of days", Class, Whole(""), |set| {
        set.train().images("day1/{i}.png");
        set.test().images("day2/{i}.png");
        set.table_with("labels.csv", "file_name,label", |scene| {
            format!("day{}/{{i}}.png,{{c}}", 1 + u8::from(scene.is_test))
        });
    }),
    ("one-hot columns", Class, Whole("test.csv"), |set| {
        set.images("images/{i}.png");
        set.table_with("train.csv", "image_id,apple,lime,plum", |scene| {
            format!("{{i}},{}", ["1,0,0", "0,1,0", "0,0,1"][scene.class()])
        });
        set.test().table("test.csv", "image_id", "{i}");
    }),
    (
        "two columns that may be the label",
        Class,
        Refused("--column colour"),
        |set| {
            set.images("{i}.png");
            set.table("fruit.csv", "id,kind,colour", "{i},{c},{s}x");
        },
    ),
    ("split by a mark", Class, Split(""), |set| {
        set.images("{i}.png");
        set.table_with("all.csv", "path,label,is_valid", |scene| {
            format!("{{i}}.png,{{c}},{}", scene.is_test)
        });
    }),
    (
        "file of all samples beside the splits",
        Class,
        Split("all.csv"),
        |set| {
            set.images("{i}.png");
            set.table("all.csv", "file,label", "{i}.png,{c}");
            set.table("{s}.csv", "file,label", "{i}.png,{c}");
        },
    ),
    (
        "empty label beside a category",
        Class,
        Whole("1 row of \"metadata.csv\" without a label, left out: line 35"),
        |set| {
            set.images("{i}.png");
            strangers(set, ".");
            set.table(
                "metadata.csv",
                "file_name,label,category",
                "{i}.png,{c},outdoor",
            );
            let text = fs::read_to_string(set.root.join("metadata.csv")).unwrap();
            set.put("metadata.csv", text + "other-im030.png,,outdoor\n");
        },
    ),
    ("1 and 1.0", Class, Whole(""), |set| {
        set.images("{i}.png");
        set.table_with("metadata.csv", "file_name,label", |scene| {
            format!("{{i}}.png,{{n}}{}", if scene.is_test { ".0" } else { "" })
        });
    }),
    ("decomposed file names", Class, Whole(""), |set| {
        set.images("cafe\u{301}_{i}.png");
        set.table("metadata.csv", "file_name,label", "caf\u{e9}_{i}.png,{c}");
    }),
    ("Label Studio", Class, Whole(""), |set| {
        set.images("{i}.png");
        set.table(
            "export.csv",
            "annotation_id,annotator,choice,id,image",
            "{n},1,{c},{n},/data/upload/1/{i}.png",
        );
    }),
    (
        "quote that is never closed",
        Class,
        Refused("line 26: a double quote"),
        |set| {
            set.images("{i}.png");
            set.table_with("metadata.csv", "file_name,label,note", |scene| {
                format!(
                    "{{i}}.png,{{c}},{}ripe",
                    if scene.id == "im024" { "\"" } else { "" }
                )
            });
        },
    ),
    (
        "broken table beside folders",
        Class,
        Refused("UTF-8"),
        |set| {
            set.images("{s}x/{i}.png");
            set.put("labels.csv", b"file,label\nim000.png,lim\xf3n\n");
        },
    ),
    ("tags as zeros and ones", Tags, Split(""), |set| {
        set.images("{s}/{i}.png");
        set.table_with("{s}/metadata.jsonl", "", |scene| {
            json!({"file_name": "{i}.png", "labels": set.expected(scene, Tags)}).to_string()
        });
    }),
    ("tags with spaces", Tags, Split(""), |set| {
        set.images("{s}/{i}.png");
        set.table_with("{s}/metadata.csv", "image,tags", |scene| {
            format!("{{i}}.png,{}", tags(set, scene, " "))
        });
    }),
    ("a row for each tag", Tags, Whole(""), |set| {
        set.images("{i}.png");
        set.table_with("labels.csv", "image,label", |scene| {
            set.lines(scene, |name, _| format!("{{i}}.png,{name}"))
        });
    }),
    (
        "tags with bare commas",
        Tags,
        Refused("3 cells, and the table 2 columns"),
        |set| {
            set.images("{i}.png");
            set.table_with("metadata.csv", "file_name,labels", |scene| {
                format!("{{i}}.png,{}", tags(set, scene, ","))
            });
        },
    ),
    ("numbers with thousands", Number, Whole(""), |set| {
        set.images("{i}.png");
        set.table_with("metadata.csv", "file_name,value", |scene| {
            format!("{{i}}.png,\"1,{}\"", scene.number() - 1_000)
        });
    }),
    ("boxes as fractions", Boxes, Whole(""), |set| {
        set.images("{i}.png");
        set.table_with(
            "boxes.csv",
            "image,class_id,x_center,y_center,width,height",
            |scene| {
                Vec::from_iter(
                    set.yolo(scene)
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
        Split(""),
        |set| {
            set.images("images/{i}.png");
            set.table("entries.csv", "Image Index,label", "{i}.png,{c}");
            set.table("{s}_list.txt", "", "{i}.png");
        },
    ),
    ("-1 for absent", Tags, Whole(""), |set| {
        set.images("{i}.png");
        set.table_with("attributes.csv", "image_id,apple,lime,plum", |scene| {
            let marks = set
                .expected(scene, Tags)
                .into_iter()
                .map(|mark| format!(",{}", 2.0 * mark - 1.0));
            format!("{{i}}.png{}", String::from_iter(marks))
        });
    }),
    (
        "rows of absent classes",
        Tags,
        Whole("33 rows of a class that is absent"),
        |set| {
            set.images("{i}.png");
            set.table_with("labels.csv", "ImageID,LabelName,Confidence", |scene| {
                set.lines(scene, |name, _| format!("{{i}},{name},1")) + "\n{i},quince,0"
            });
        },
    ),
    (
        "corners without a header",
        Boxes,
        Split("boxes are taken as \"xyxy\""),
        |set| {
            set.images("{s}/{i}.png");
            set.table_with("{s}/_annotations.csv", "", |scene| {
                set.lines(scene, |name, [_, x, y, w, h]| {
                    format!("{{i}}.png,{x},{y},{},{},{name}", x + w, y + h)
                })
            });
        },
    ),
    ("Create ML", Boxes, Whole(""), |set| {
        set.images("{i}.png");
        let object = |own @ [_, x, y, w, h]: &[u32; 5]| {
            let [x, y] = [2 * x + w, 2 * y + h].map(|twice| f64::from(twice) / 2.0);
            json!({"label": set.name(own), "coordinates": {"x": x, "y": y, "width": w, "height": h}})
        };
        let row = |scene: &Scene| json!({"image": set.fill("{i}.png", scene), "annotations": Vec::from_iter(scene.objects.iter().map(object))});
        set.put(
            "export.json",
            json!(Vec::from_iter(set.scenes.iter().map(row))).to_string(),
        );
    }),
];

#[test]
fn tables_are_read_whatever_their_columns_are_called() {
    check(TABLES);
}

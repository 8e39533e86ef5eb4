//! Class folders, and what only looks like them.

use super::*;

const FOLDERS: &[Case] = &[
    ("splits with longer names", Class, Split(""), |set| {
        set.images("{s}_set/{c}/{i}.png")
    }),
    (
        "splits and one more folder",
        Class,
        Split("9 images of \"to_predict\" in no split"),
        |set| {
            set.images("{s}/{c}/{i}.png");
            strangers(set, "to_predict");
        },
    ),
    (
        "test without labels",
        Class,
        Split("9 images of \"test\""),
        |set| {
            set.images("{s}/{c}/{i}.png");
            strangers(set, "test/unknown");
        },
    ),
    (
        "dataset beside documentation",
        Class,
        Split("of \"docs\""),
        |set| {
            set.images("data/{s}/{c}/{i}.png");
            strangers(set, "docs");
        },
    ),
    (
        "masks for a classifier",
        Class,
        Refused("as --network, or a built-in one with --task segmentation"),
        |set| {
            set.images("{s}/images/{i}.png");
            set.masks("{s}/masks/{i}.png");
        },
    ),
    (
        "masks in folders of any name",
        Class,
        Refused("--layout class_folders"),
        |set| {
            set.images("before/{i}.png");
            set.masks("after/{i}.png");
        },
    ),
    (
        "two versions of the classes",
        Class,
        Refused("--labels colour"),
        |set| {
            set.images("colour/{c}/{i}.png");
            set.images("grey/{c}/{i}.png");
        },
    ),
    (
        "class in another format",
        Class,
        Whole("9 files (.ppm)"),
        |set| {
            set.images("{c}/{i}.png");
            set.test().each("quince/{i}.ppm", |_| "P6");
        },
    ),
    ("class linked to nowhere", Class, Whole("quince"), |set| {
        set.images("{c}/{i}.png");
        std::os::unix::fs::symlink("../not-mounted", set.root.join("quince")).unwrap();
    }),
    (
        "table of sizes beside the classes",
        Class,
        Whole("sizes.csv"),
        |set| {
            set.images("{c}/{i}.png");
            set.table("sizes.csv", "file,width,height", "{c}/{i}.png,2{n},16");
        },
    ),
    ("Tiny ImageNet", Class, Split("of \"test\""), |set| {
        set.train().images("train/{c}/images/{i}.png");
        set.train()
            .table("train/{c}/{c}_boxes.txt", "", "{i}.png\t0\t{n}\t9\t9");
        set.test().images("val/images/{i}.png");
        set.test().table(
            "val/val_annotations.txt",
            "",
            "{i}.png\t{c}\t{n}\t6\t2{n}\t26",
        );
        strangers(set, "test/images");
    }),
    (
        "flat validation folder with a table",
        Class,
        Split(""),
        |set| {
            set.train().images("train/{c}/{i}.png");
            set.test().images("val/{i}.png");
            set.test().table("val.csv", "ImageId,Class", "{i},{c}");
        },
    ),
    ("shards with dots", Class, Whole(""), |set| {
        set.images("loose/day{n}x/cam.{i}.png");
        set.each("loose/day{n}x/cam.{i}.cls", |scene| {
            scene.class().to_string()
        });
        set.put("shard-000.tar", writers::tar(&set.root.join("loose")));
        fs::remove_dir_all(set.root.join("loose")).unwrap();
    }),
    ("zip archives beside a table", Class, Split(""), |set| {
        set.images("loose/{s}/{i}.png");
        set.put("images.zip", writers::zip(&set.root.join("loose")));
        fs::remove_dir_all(set.root.join("loose")).unwrap();
        set.table("{s}.csv", "id,label", "{i},{c}");
    }),
    (
        "copy of the dataset beside its classes",
        Class,
        Whole("of \"apple\" in no split"),
        |set| {
            set.images("{c}/{i}.png");
            set.images("fruit/{c}/{i}.png");
        },
    ),
];

#[test]
fn folders_are_classes_only_where_nothing_says_otherwise() {
    check(FOLDERS);
}

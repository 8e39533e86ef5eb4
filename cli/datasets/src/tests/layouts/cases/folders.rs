//! Layout recognition cases for class folders, and for layouts that resemble them. In patterns,
//! `{s}` is the split, `{c}` the class, `{n}` its index and `{i}` the image id.

use super::*;

const FOLDERS: &[Case] = &[
    (
        "splits with longer names",
        Class,
        WithSplits(""),
        |test_dataset| test_dataset.write_images("{s}_set/{c}/{i}.png"),
    ),
    (
        "splits and one more folder",
        Class,
        WithSplits("9 images in \"to_predict\" skipped (not in any split)"),
        |test_dataset| {
            test_dataset.write_images("{s}/{c}/{i}.png");
            write_extra_images(test_dataset, "to_predict");
        },
    ),
    (
        "test without labels",
        Class,
        WithSplits("9 images in \"test\""),
        |test_dataset| {
            test_dataset.write_images("{s}/{c}/{i}.png");
            write_extra_images(test_dataset, "test/unknown");
        },
    ),
    (
        "dataset beside documentation",
        Class,
        WithSplits("in \"docs\""),
        |test_dataset| {
            test_dataset.write_images("data/{s}/{c}/{i}.png");
            write_extra_images(test_dataset, "docs");
        },
    ),
    (
        "masks for a classifier",
        Class,
        Rejected("--network for your own model, or choose a built-in one with --task segmentation"),
        |test_dataset| {
            test_dataset.write_images("{s}/images/{i}.png");
            test_dataset.write_masks("{s}/masks/{i}.png");
        },
    ),
    (
        "masks in folders of any name",
        Class,
        Rejected("--layout class_folders"),
        |test_dataset| {
            test_dataset.write_images("before/{i}.png");
            test_dataset.write_masks("after/{i}.png");
        },
    ),
    (
        "two versions of the classes",
        Class,
        Rejected("--labels colour"),
        |test_dataset| {
            test_dataset.write_images("colour/{c}/{i}.png");
            test_dataset.write_images("grey/{c}/{i}.png");
        },
    ),
    (
        "class in another format",
        Class,
        NoSplits("9 files (.ppm)"),
        |test_dataset| {
            test_dataset.write_images("{c}/{i}.png");
            test_dataset.test().write_each("quince/{i}.ppm", |_| "P6");
        },
    ),
    (
        "class linked to nowhere",
        Class,
        NoSplits("quince"),
        |test_dataset| {
            test_dataset.write_images("{c}/{i}.png");
            std::os::unix::fs::symlink("../not-mounted", test_dataset.root.join("quince")).unwrap();
        },
    ),
    (
        "table of sizes beside the classes",
        Class,
        NoSplits("sizes.csv"),
        |test_dataset| {
            test_dataset.write_images("{c}/{i}.png");
            test_dataset.write_table("sizes.csv", "file,width,height", "{c}/{i}.png,2{n},16");
        },
    ),
    (
        "Tiny ImageNet",
        Class,
        WithSplits("in \"test\""),
        |test_dataset| {
            test_dataset
                .train()
                .write_images("train/{c}/images/{i}.png");
            test_dataset.train().write_table(
                "train/{c}/{c}_boxes.txt",
                "",
                "{i}.png\t0\t{n}\t9\t9",
            );
            test_dataset.test().write_images("val/images/{i}.png");
            test_dataset.test().write_table(
                "val/val_annotations.txt",
                "",
                "{i}.png\t{c}\t{n}\t6\t2{n}\t26",
            );
            write_extra_images(test_dataset, "test/images");
        },
    ),
    (
        "flat validation folder with a table",
        Class,
        WithSplits(""),
        |test_dataset| {
            test_dataset.train().write_images("train/{c}/{i}.png");
            test_dataset.test().write_images("val/{i}.png");
            test_dataset
                .test()
                .write_table("val.csv", "ImageId,Class", "{i},{c}");
        },
    ),
    ("shards with dots", Class, NoSplits(""), |test_dataset| {
        test_dataset.write_images("loose/day{n}x/cam.{i}.png");
        test_dataset.write_each("loose/day{n}x/cam.{i}.cls", |example| {
            example.class().to_string()
        });
        test_dataset.write(
            "shard-000.tar",
            writers::tar(&test_dataset.root.join("loose")),
        );
        fs::remove_dir_all(test_dataset.root.join("loose")).unwrap();
    }),
    (
        "zip archives beside a table",
        Class,
        WithSplits(""),
        |test_dataset| {
            test_dataset.write_images("loose/{s}/{i}.png");
            test_dataset.write("images.zip", writers::zip(&test_dataset.root.join("loose")));
            fs::remove_dir_all(test_dataset.root.join("loose")).unwrap();
            test_dataset.write_table("{s}.csv", "id,label", "{i},{c}");
        },
    ),
    (
        "copy of the dataset beside its classes",
        Class,
        NoSplits("in \"apple\" skipped (not in any split)"),
        |test_dataset| {
            test_dataset.write_images("{c}/{i}.png");
            test_dataset.write_images("fruit/{c}/{i}.png");
        },
    ),
];

#[test]
fn folders_are_classes_unless_another_layout_fits_better() {
    check(FOLDERS);
}

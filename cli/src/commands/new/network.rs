//! What a spec says of its network: a pretrained ResNet for the task of the data, or an exported one.

use std::fmt::Write;
use std::path::Path;

use convoy_common::spec::{MAX_BOXES, MIN_INPUT_SIDE_PX, TaskName};
use convoy_common::task::Task;
use convoy_data::TaskStats;
use convoy_network::{BackboneSplit, NetworkFile, Preprocessing};

use super::quoted;
use super::recipe::{FROZEN_EPOCHS, Recipe};

const RESNET: &str = "name = \"resnet18\"
init = \"hf://timm/resnet18.a1_in1k\"   # pretrained on ImageNet";
const FREEZE_BACKBONE: &str = "
freeze = \"backbone\"                   # trains the last layer only: quick without a GPU";
const FREEZE_FIRST_STAGE: &str = "
freeze = \"first_stage\"                # keeps the first layers: a step takes less time";
const LETTERBOX: &str = "
letterbox = true                      # pads images of another shape, instead of stretching them";

/// The longer side of a detector's or U-Net's images on CPUs. GPUs get twice that, and so do small objects.
const CPU_SIDE_PX: f64 = 320.0;
/// Twice the finest stride of the detector. Three of four boxes should have such a side.
const MIN_BOX_PX: f64 = 16.0;
/// That of the pretrained weights.
const MULTI_LABEL_SIDE_PX: f64 = 224.0;

pub(super) struct Lines {
    /// In `[model]`.
    pub(super) model: String,
    /// In `[data]`.
    pub(super) data: String,
    pub(super) recipe: Recipe,
    /// Of an exported network.
    pub(super) task: Option<Task>,
}

impl Lines {
    pub(super) fn classifier(all_layers: bool) -> Self {
        let (freeze, recipe) = pretrained(all_layers.then_some(Recipe::AllLayers));
        Self {
            model: format!("{RESNET}{freeze}"),
            data: String::new(),
            recipe,
            task: None,
        }
    }

    pub(super) fn built_in(
        data: &TaskStats,
        all_layers: bool,
        on_gpus: bool,
    ) -> anyhow::Result<Self> {
        let TaskStats { task, classes, .. } = *data;
        let [height, width] = input_size(data, on_gpus);
        let mut model = format!(
            "{RESNET}\ntask = \"{task}\"\nclasses = {classes}\ninput_shape = [3, {height}, {width}]           # channels, height, width"
        );
        if let Some(value) = data.ignore_index {
            write!(model, "\nignore_index = {value}")?;
        }
        if task == TaskName::Detection {
            // A mosaic of small tiles shows more than one image does.
            let length = (2 * data.max_boxes)
                .next_multiple_of(8)
                .clamp(8, MAX_BOXES as usize);
            write!(model, "\nmax_boxes = {length}")?;
        }
        let freeze = if all_layers { "" } else { FREEZE_FIRST_STAGE };
        let (freeze, keys, recipe) = match task {
            TaskName::Detection => (freeze, LETTERBOX, Recipe::Detection),
            TaskName::Segmentation => (freeze, LETTERBOX, Recipe::Segmentation),
            TaskName::Classification | TaskName::MultiLabel => ("", "", Recipe::MultiLabel),
        };
        Ok(Self {
            model: model + freeze,
            data: keys.to_owned(),
            recipe,
            task: None,
        })
    }

    pub(super) fn exported(file: &Path, is_beside: bool, all_layers: bool) -> anyhow::Result<Self> {
        let network = NetworkFile::open(file)?.network;
        let path = match is_beside {
            true => file.to_path_buf(),
            false => std::path::absolute(file)?,
        };
        let model = format!("file = {}", quoted(&path)?);
        if network.task.is_some() {
            return Ok(Self {
                model,
                data: String::new(),
                recipe: Recipe::Task,
                task: network.task,
            });
        }
        let [channels, height, width] = network.images;
        anyhow::ensure!(
            height == width,
            "{} takes images of {height}x{width}, and folders of images give squares: export it with another --size",
            file.display()
        );
        let Preprocessing {
            resize,
            interpolation,
            mean,
            std,
        } = network.preparation.clone();
        let mut data = format!("\nimage_size = {height}");
        let mut say = |key: &str, value: String| data += &format!("\n{key} = {value}");
        if let Some(resize) = resize {
            say("resize", resize.to_string());
        }
        if let Some(interpolation) = interpolation {
            say("interpolation", serde_json::to_string(&interpolation)?);
        }
        if !mean.is_empty() {
            say("mean", format!("{mean:?}"));
            say("std", format!("{std:?}"));
        } else if channels == 1 {
            // One value each makes images grey: those of ImageNet.
            say("mean", "[0.449]".to_owned());
            say("std", "[0.226]".to_owned());
        }
        // One that learnt nothing has nothing to keep.
        let has_head = |graph| BackboneSplit::find(&network, graph).is_some();
        let can_freeze =
            network.is_trained && has_head(&network.evaluation) && has_head(&network.training);
        let (freeze, recipe) = match can_freeze {
            true => pretrained(all_layers.then_some(Recipe::AllLayersExported)),
            false => (String::new(), Recipe::Scratch),
        };
        Ok(Self {
            model: model + &freeze,
            data,
            recipe,
            task: Some(Task::classifier(network.images, 0)),
        })
    }
}

/// What is frozen of a pretrained classifier, and how the rest is trained.
fn pretrained(all_layers: Option<Recipe>) -> (String, Recipe) {
    let Some(recipe) = all_layers else {
        return (FREEZE_BACKBONE.to_owned(), Recipe::LastLayer);
    };
    let mut lines = format!(
        "\nfreeze = \"backbone\"\nfreeze_epochs = {FROZEN_EPOCHS}                     # the last layer learns first, then all"
    );
    if recipe == Recipe::AllLayers {
        lines += "\nfreeze_batch_norm = true              # keeps the statistics of ImageNet";
    }
    (lines, recipe)
}

/// Height and width that hold most images without padding, and enlarge none more than twice.
fn input_size(data: &TaskStats, on_gpus: bool) -> [u32; 2] {
    let sides = || {
        data.sizes
            .iter()
            .map(|(width, height)| [*height, *width].map(f64::from))
    };
    let longer = |[height, width]: [f64; 2]| height.max(width);
    let own = quantile(sides().map(longer), 0.5).unwrap_or(CPU_SIDE_PX);
    let usual = if on_gpus {
        2.0 * CPU_SIDE_PX
    } else {
        CPU_SIDE_PX
    };
    let side = match data.task {
        TaskName::Detection => {
            let small = quantile(data.box_sizes.iter().copied(), 0.25).unwrap_or(1.0);
            (MIN_BOX_PX / small)
                .clamp(usual, 2.0 * usual)
                .min(2.0 * own)
        }
        TaskName::Segmentation => usual.min(own),
        TaskName::Classification | TaskName::MultiLabel => MULTI_LABEL_SIDE_PX.min(2.0 * own),
    };
    [0, 1].map(|axis| {
        let share = quantile(sides().map(|sides| sides[axis] / longer(sides)), 0.75);
        ((side * share.unwrap_or(1.0)).round() as u32).max(MIN_INPUT_SIDE_PX)
    })
}

fn quantile(values: impl Iterator<Item = f64>, share: f64) -> Option<f64> {
    let mut values = Vec::from_iter(values);
    values.sort_by(f64::total_cmp);
    values.get((share * values.len() as f64) as usize).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn input_has_the_shape_of_the_images_and_grows_for_small_objects_and_gpus() {
        let check = |task, sizes: &[(u32, u32)], box_size, on_gpus, expected: [u32; 2]| {
            let (sizes, box_sizes) = (sizes.to_vec(), vec![box_size]);
            let data = TaskStats {
                task,
                classes: 3,
                sizes,
                box_sizes,
                max_boxes: 1,
                ignore_index: None,
                has_mask_files: false,
            };
            assert_eq!(input_size(&data, on_gpus), expected, "{data:?}");
        };
        let (photo, upright) = ((4_000, 3_000), (3_000, 4_000));
        check(TaskName::Detection, &[photo], 0.2, false, [240, 320]);
        check(TaskName::Detection, &[photo], 0.2, true, [480, 640]);
        check(TaskName::Detection, &[photo], 0.0, false, [480, 640]);
        check(
            TaskName::Detection,
            &[photo, upright],
            0.2,
            false,
            [320, 320],
        );
        check(TaskName::Detection, &[], 0.2, false, [320, 320]);
        check(TaskName::Segmentation, &[(101, 75)], 0.0, true, [75, 101]);
        check(TaskName::Segmentation, &[(20, 5)], 0.0, false, [32, 32]);
    }
}

"""Links the boxes of `convoy predict -o json` to tracks: each continues the track that it overlaps most."""
import json
import sys

LEAST_IOU = 0.3
# A track ends after so many frames without a box.
PATIENCE = 5


def iou(one: list[float], other: list[float]) -> float:
    width, height = (max(0, min(one[axis + 2], other[axis + 2]) - max(one[axis], other[axis])) for axis in (0, 1))
    return width * height / (sum((box[2] - box[0]) * (box[3] - box[1]) for box in (one, other)) - width * height)


def main() -> None:
    newest: dict[int, tuple[int, list[float]]] = {}
    for frame, image in enumerate(json.load(sys.stdin)["predictions"], 1):
        for found in image["targets"].get("objects", []):
            left, top, right, bottom = box = found["box"]
            overlap, track = max(((iou(box, last), track) for track, (seen, last) in newest.items() if 0 < frame - seen <= PATIENCE), default=(0, 0))
            track = track if overlap >= LEAST_IOU else len(newest) + 1
            newest[track] = frame, box
            print(f"{frame},{track},{left:.1f},{top:.1f},{right - left:.1f},{bottom - top:.1f},{found['score']:.2f},-1,-1,-1")


if __name__ == "__main__":
    main()

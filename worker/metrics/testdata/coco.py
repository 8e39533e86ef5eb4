"""Prints what COCO's own tool (pip install pycocotools) makes of the boxes that `scene` in ../src/tests.rs draws."""
from pycocotools.coco import COCO
from pycocotools.cocoeval import COCOeval

state = 1


def below(bound):
    global state
    state = state * 48271 % 2147483647
    return state % bound


truth, found = [], []
for image in range(60):
    for _ in range(8):
        box, label, kind = [below(40), below(40), 8 + below(20), 8 + below(20)], below(3), below(8)
        if kind > 1:
            truth.append({"id": len(truth) + 1, "image_id": image, "category_id": label, "bbox": box, "area": 100, "iscrowd": int(kind == 2)})
        for _ in range(2):
            found.append({"image_id": image, "bbox": [side + below(5) - 2 for side in box], "category_id": label + (below(6) == 0), "score": 1 + below(50)})
coco = COCO()
coco.dataset = {"info": {}, "images": [{"id": image} for image in range(60)], "categories": [{"id": label} for label in range(4)], "annotations": truth}
coco.createIndex()
evaluation = COCOeval(coco, coco.loadRes(found), "bbox")
evaluation.evaluate()
evaluation.accumulate()
evaluation.summarize()
print(evaluation.stats[:3].tolist())

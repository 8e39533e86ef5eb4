"""A Hugging Face script with code after `train()`. Its validation loss is lowest before the end."""

import json
from pathlib import Path

import torch
import transformers

transformers.set_seed(1)


def samples(labels):
    return [{"input_ids": torch.randint(16, (4,)), "labels": label} for label in labels]


config = transformers.BertConfig(
    vocab_size=16,
    hidden_size=8,
    num_hidden_layers=1,
    num_attention_heads=1,
    intermediate_size=8,
    num_labels=1,
    hidden_dropout_prob=0,
    attention_probs_dropout_prob=0,
)
model = transformers.BertForSequenceClassification(config)
callbacks = []
options = {
    "num_train_epochs": 4,
    "per_device_train_batch_size": 8,
    "learning_rate": 0.01,
    "eval_strategy": "epoch",
    "save_strategy": "epoch",
    "save_total_limit": 2,
    "logging_steps": 3,
    "load_best_model_at_end": True,
    "report_to": [],
    "disable_tqdm": True,
}
# before the Trainer
trainer = transformers.Trainer(
    model,
    transformers.TrainingArguments("out", **options),
    train_dataset=samples([1.0] * 32),
    eval_dataset=samples([0.3] * 8),
    callbacks=callbacks,
)
# before train
output = trainer.train()
# after train
trainer.save_model()
trainer.save_metrics("train", output.metrics)
trainer.save_state()
results = {
    "position": [output.global_step, output.metrics["epoch"], trainer.state.num_train_epochs],
    "train_loss": output.training_loss,
    "best_folder": trainer.state.best_model_checkpoint,
    "best_metric": trainer.state.best_metric,
    "returned": trainer.evaluate()["eval_loss"],
    "prediction": float(trainer.predict(trainer.eval_dataset).predictions.mean()),
}
trainer.create_model_card()
Path("results.json").write_text(json.dumps(results))

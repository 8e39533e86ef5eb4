"""A script for Hugging Face's Seq2SeqTrainer in bf16, which asserts what that Trainer does."""

import copy

import tokenizers
import torch
import transformers

LENGTH = 24


class CheckingTrainer(transformers.Seq2SeqTrainer):
    def compute_loss(self, model, inputs, **_):
        assert copy.deepcopy(model).forward.__self__ is not model
        with torch.no_grad():
            model(**inputs)
        outputs = model(**inputs)
        similarities = outputs.logits @ outputs.logits.mT
        # Older Trainers enable autocast for this whole method on CPUs.
        if not getattr(self, "use_cpu_amp", False):
            assert similarities.dtype == torch.float32, "only the model runs in bf16"
        # This fails if autocast has kept the weights of the pass without gradients.
        torch.autograd.grad(
            outputs.loss, model.model.encoder.layers[0].fc1.weight, retain_graph=True
        )
        return outputs.loss


def require_bf16(_module, _inputs, output):
    assert output.dtype == torch.bfloat16


def compute_metrics(prediction):
    assert prediction.predictions.shape[1] == LENGTH, "generation_max_length is ignored"
    return {"length": LENGTH}


def main():
    vocabulary = {f"t{index}": index for index in range(12)}
    words = tokenizers.Tokenizer(tokenizers.models.WordLevel(vocabulary, unk_token="t0"))
    tokenizer = transformers.PreTrainedTokenizerFast(
        tokenizer_object=words, pad_token="t1", mask_token="t3"
    )
    sizes = {
        f"{side}_{name}": size
        for side in ["encoder", "decoder"]
        for name, size in [("layers", 1), ("attention_heads", 2), ("ffn_dim", 8)]
    }
    model = transformers.BartForConditionalGeneration(
        transformers.BartConfig(vocab_size=12, d_model=8, max_position_embeddings=32, **sizes)
    )
    model.lm_head.register_forward_hook(require_bf16)
    model.generation_config.suppress_tokens = [1]
    model.generation_config.min_length = LENGTH
    texts = [{"input_ids": row} for row in torch.randint(4, 12, (8, 16)).tolist()]
    arguments = transformers.Seq2SeqTrainingArguments(
        "data/out",
        use_cpu=True,
        bf16=True,
        num_train_epochs=2,
        per_device_eval_batch_size=1,
        eval_strategy="epoch",
        predict_with_generate=True,
        generation_max_length=LENGTH,
    )
    collator = transformers.DataCollatorForLanguageModeling(tokenizer, mlm_probability=0.5, seed=42)
    CheckingTrainer(
        model, arguments, collator, texts, texts, compute_metrics=compute_metrics
    ).train()


if __name__ == "__main__":
    main()

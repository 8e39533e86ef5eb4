import torch
from parts import Spots, gan, update


def dataset():
    return Spots()


def setup(device):
    generator, critic = map(torch.nn.parallel.DistributedDataParallel, gan())
    return {
        "generator": generator,
        "critic": critic,
        "generator_adam": torch.optim.Adam(generator.parameters()),
        "critic_adam": torch.optim.Adam(critic.parameters()),
    }


def step(state, batch, progress):
    critic = state["critic"]
    fakes = state["generator"](torch.randn(4, 4))
    loss = (critic(fakes.detach()) - critic(batch[0])).mean()
    update(state["critic_adam"], loss)
    if progress.step % 6 == 0:
        update(state["generator_adam"], -critic(fakes).mean())
        torch.save(fakes, "preview.pt")
    return {"loss": loss}

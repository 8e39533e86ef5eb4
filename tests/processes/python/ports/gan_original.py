"""A generator that learns in every sixth step, and draws previews in training mode."""

import torch
from parts import Spots, gan, update

generator, critic = gan()
generator_adam = torch.optim.Adam(generator.parameters())
critic_adam = torch.optim.Adam(critic.parameters())
preview_noise = torch.randn(8, 4)
for _epoch in range(2):
    for step, (images, _) in enumerate(torch.utils.data.DataLoader(Spots(), 4, shuffle=True)):
        fakes = generator(torch.randn(4, 4))
        update(critic_adam, (critic(fakes.detach()) - critic(images)).mean())
        if step % 6 == 0:
            update(generator_adam, -critic(fakes).mean())
            torch.save(generator(preview_noise), "preview.pt")

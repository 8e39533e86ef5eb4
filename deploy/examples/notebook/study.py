"""Searches for a learning rate with Optuna, on this machine. First run `python make_images.py
shapes`.
"""

import convoy
import optuna


def objective(trial: optuna.Trial) -> float:
    settings = {
        "optimizer.learning_rate": trial.suggest_float("learning_rate", 1e-3, 0.1, log=True)
    }
    return convoy.run("shapes.toml", workers=1, set=settings).wait().results()["validation/loss"]


study = optuna.create_study(direction="minimize", sampler=optuna.samplers.TPESampler(seed=0))
study.optimize(objective, n_trials=6, n_jobs=2, catch=convoy.JobFailed)
print(study.best_params, study.best_value)

//! Tests that the errors for common mistakes in a job spec lead to the fix.

use super::*;

#[test]
fn common_mistake_is_one_error_with_its_fix() {
    let checkpoints = "[checkpoints]\nfolder = \"checkpoints\"\n";
    for (line, mistake, fix) in [
        ("[training]", "[train]", "did you mean `training`?"),
        ("[model]", "[network]", "did you mean `model`?"),
        ("[model]", "[[model]]", "write [model] once"),
        (checkpoints, "", "add [checkpoints] with the key folder"),
        ("epochs = 5", "epochs = 5.0", "write 5"),
        ("epochs = 5", "epochs: 5", "write `=`"),
        ("seed = 42", "device = \"cuda\"", "pass --gpus"),
        ("seed = 42", "optimizer = \"sgd\"", "a line [optimizer]"),
        ("classes = 10", "init = true", "hf://timm/"),
    ] {
        let errors = parse(&replaced(line, mistake)).unwrap_err();
        assert_eq!(errors.diagnostics().len(), 1, "{errors}");
        assert!(errors.render().contains(fix), "{}", errors.render());
    }
}

//! Writes values in Python's pickle format, protocol 4, which a loader process parses in C. The
//! opcodes are described in Python's `pickletools`.
//!
//! **Invariant:** the data supplies only values. The functions that a pickle calls are named here.

const PROTOCOL_4: &[u8] = b"\x80\x04";
const STOP: u8 = b'.';
const MARK: u8 = b'(';
const DICT: u8 = b'd';
const LIST: u8 = b'l';
const TUPLE: u8 = b't';
const NONE: u8 = b'N';
const NEWTRUE: u8 = 0x88;
const NEWFALSE: u8 = 0x89;
const BININT: u8 = b'J';
const LONG1: u8 = 0x8a;
const BINFLOAT: u8 = b'G';
const BINUNICODE8: u8 = 0x8d;
const BINBYTES8: u8 = 0x8e;
const GLOBAL: u8 = b'c';
const REDUCE: u8 = b'R';

pub(super) struct Pickle(Vec<u8>);

impl Pickle {
    pub(super) fn new() -> Self {
        Self(PROTOCOL_4.to_vec())
    }

    pub(super) fn finish(mut self) -> Vec<u8> {
        self.0.push(STOP);
        self.0
    }

    /// Begins a list, a tuple, or a dict, whose keys and values alternate.
    pub(super) fn begin(&mut self) {
        self.0.push(MARK);
    }

    pub(super) fn end_dict(&mut self) {
        self.0.push(DICT);
    }

    pub(super) fn end_list(&mut self) {
        self.0.push(LIST);
    }

    pub(super) fn end_tuple(&mut self) {
        self.0.push(TUPLE);
    }

    pub(super) fn none(&mut self) {
        self.0.push(NONE);
    }

    pub(super) fn bool(&mut self, value: bool) {
        self.0.push(if value { NEWTRUE } else { NEWFALSE });
    }

    pub(super) fn int(&mut self, value: impl Into<i128>) {
        let value: i128 = value.into();
        if let Ok(short) = i32::try_from(value) {
            self.0.push(BININT);
            self.0.extend(short.to_le_bytes());
        } else {
            self.0.extend([LONG1, size_of::<i128>() as u8]);
            self.0.extend(value.to_le_bytes());
        }
    }

    pub(super) fn float(&mut self, value: f64) {
        self.0.push(BINFLOAT);
        self.0.extend(value.to_be_bytes());
    }

    pub(super) fn text(&mut self, text: &str) {
        self.with_length(BINUNICODE8, text.as_bytes());
    }

    pub(super) fn bytes(&mut self, bytes: &[u8]) {
        self.with_length(BINBYTES8, bytes);
    }

    /// The result of calling `name` of `module` with the values that `arguments` writes.
    pub(super) fn call(
        &mut self,
        module: &'static str,
        name: &'static str,
        arguments: impl FnOnce(&mut Self),
    ) {
        self.0.push(GLOBAL);
        self.0.extend(format!("{module}\n{name}\n").as_bytes());
        self.begin();
        arguments(self);
        self.end_tuple();
        self.0.push(REDUCE);
    }

    fn with_length(&mut self, opcode: u8, bytes: &[u8]) {
        self.0.push(opcode);
        self.0.extend((bytes.len() as u64).to_le_bytes());
        self.0.extend_from_slice(bytes);
    }
}

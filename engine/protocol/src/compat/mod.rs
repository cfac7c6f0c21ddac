//! The forms of earlier releases.

mod answers; // what an older peer gets and sends as an answer

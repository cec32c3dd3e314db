//! Reads files up to a size limit.

use std::io::{self, Read};

/// Reads a whole file. A file of more than `bytes_max` bytes, a whole number of MiB, is an error and is never cut short.
pub fn read_whole(file: impl Read, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let mut limited = file.take(bytes_max + 1);
    limited.read_to_end(&mut bytes)?;
    if limited.limit() == 0 {
        let message = format!("the file exceeds {} MiB", bytes_max >> 20);
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, message));
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_read_whole_or_refused() {
        let limit = 1 << 20;
        let at_limit = read_whole(io::repeat(0).take(limit), limit);
        assert_eq!(at_limit.unwrap().len(), 1 << 20);
        let endless = read_whole(io::repeat(0), limit);
        assert_eq!(endless.unwrap_err().to_string(), "the file exceeds 1 MiB");
    }
}

//! Reads the text of Linux's console from a picture of the screen.
//!
//! The font, of 8 by 16 pixels, comes from the boot image's kernel. Each cell is taken for the character that differs in the
//! fewest pixels, because the cursor covers some.

use super::Arch;
use crate::programs;
use anyhow::{Context, Result, ensure};
use std::io::Write;
use std::process::Command;
use std::sync::OnceLock;

const HEIGHT: usize = 16;
/// The font is found by this glyph.
const LETTER_A: [u8; HEIGHT] = [0, 0, 0x10, 0x38, 0x6c, 0xc6, 0xc6, 0xfe, 0xc6, 0xc6, 0xc6, 0xc6, 0, 0, 0, 0];

/// `ppm` is what QEMU's `screendump` writes.
pub(super) fn text(ppm: &[u8]) -> Result<String> {
    static FONT: OnceLock<Result<Vec<(char, u128)>, String>> = OnceLock::new();
    let font = FONT.get_or_init(|| kernel_font().map_err(|error| format!("the console's font: {error:#}")));
    let font = font.as_ref().map_err(|error| anyhow::anyhow!("{error}"))?;
    let (width, pixels) = picture(ppm).context("QEMU's screenshot is not a PPM file")?;
    let mut text = String::new();
    for row in pixels.chunks_exact(3 * width * HEIGHT) {
        let line: String = (0..width / 8).map(|column| closest(font, cell(row, width, column))).collect();
        text += line.trim_end();
        text.push('\n');
    }
    Ok(text)
}

fn kernel_font() -> Result<Vec<(char, u128)>> {
    let image = std::fs::read(programs::kernel(Arch::X86_64)?)?;
    let mut packed = tempfile::NamedTempFile::new()?;
    packed.write_all(payload(&image).context("the kernel is not a bzImage")?)?;
    let unpacked = Command::new("zstd").arg("-dc").arg(packed.path()).output().context("starting zstd")?;
    ensure!(unpacked.status.success(), "the kernel is not compressed with zstd");
    font(&unpacked.stdout).context("the kernel has no VGA font")
}

/// The compressed kernel in a bzImage, without the four bytes of its length (Documentation/arch/x86/boot.rst).
fn payload(image: &[u8]) -> Option<&[u8]> {
    let number = |at: usize| usize::try_from(u32::from_le_bytes(*image.get(at..)?.first_chunk()?)).ok();
    let start = (usize::from(*image.get(0x1f1)?) + 1) * 512 + number(0x248)?;
    image.get(start..)?.get(..number(0x24c)?.checked_sub(4)?)
}

/// The printable ASCII characters, each with one bit for a pixel.
fn font(kernel: &[u8]) -> Option<Vec<(char, u128)>> {
    let letter_a = kernel.windows(HEIGHT).position(|glyph| glyph == LETTER_A)?;
    let table = kernel.get(letter_a.checked_sub(usize::from(b'A') * HEIGHT)?..)?;
    let glyph =
        |code: u8| Some(u128::from_be_bytes(*table.get(usize::from(code) * HEIGHT..)?.first_chunk()?));
    (b' '..=b'~').map(|code| Some((char::from(code), glyph(code)?))).collect()
}

/// The width, and three bytes for each pixel.
fn picture(ppm: &[u8]) -> Option<(usize, &[u8])> {
    let mut parts = ppm.strip_prefix(b"P6\n")?.splitn(3, |byte| *byte == b'\n');
    let width = std::str::from_utf8(parts.next()?).ok()?.split(' ').next()?.parse().ok()?;
    Some((width, parts.nth(1)?)).filter(|_| width > 0)
}

fn cell(row: &[u8], width: usize, column: usize) -> u128 {
    let pixels = (0..HEIGHT).flat_map(|y| row[3 * (y * width + 8 * column)..][..3 * 8].chunks_exact(3));
    pixels.fold(0, |bits, pixel| bits << 1 | u128::from(pixel != [0; 3]))
}

fn closest(font: &[(char, u128)], cell: u128) -> char {
    if cell == 0 {
        return ' ';
    }
    font.iter().min_by_key(|(_, glyph)| (glyph ^ cell).count_ones()).map_or('?', |(character, _)| *character)
}

// Wraps the calls to libjpeg. The wrapper is in C because libjpeg reports errors with longjmp,
// which must not cross Rust stack frames.
#include <setjmp.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>

#include "jpeglib.h"

// Each scan of a progressive file passes over all blocks, so a small file with many scans could
// take minutes to decode. Encoders write about ten scans; TurboJPEG has the same limit.
enum { MAX_SCANS = 500 };
// A crop is decoded with this extra margin on each side. libjpeg interpolates colours between
// neighbouring blocks, but repeats them at the edge of a crop. The margin keeps that difference out
// of the requested region.
enum { MARGIN_PX = 16 };

// These two structs must match `Header` and `Region` in src/lib.rs.
struct header {
  uint32_t width, height, channels;
};

struct region {
  uint32_t left, top, width, height;
};

struct decoder {
  // Must be the first field, so that libjpeg's pointer to it can be cast to the whole struct.
  struct jpeg_decompress_struct info;
  struct jpeg_error_mgr errors;
  struct jpeg_progress_mgr progress;
  jmp_buf failed;
  char* message;
};

_Static_assert(JMSG_LENGTH_MAX == 200, "MESSAGE_BYTES in src/lib.rs");

static void fail(j_common_ptr info) {
  struct decoder* decoder = (struct decoder*)info;
  info->err->format_message(info, decoder->message);
  longjmp(decoder->failed, 1);
}

static void refuse(struct decoder* decoder, const char* format, int number) {
  snprintf(decoder->message, JMSG_LENGTH_MAX, format, number);
  longjmp(decoder->failed, 1);
}

// Ignores warnings. They report damage that libjpeg has worked around, which image viewers also
// tolerate.
static void ignore(j_common_ptr info, int level) { (void)info, (void)level; }

static void count_scans(j_common_ptr info) {
  struct decoder* decoder = (struct decoder*)info;
  if (decoder->info.input_scan_number > MAX_SCANS) refuse(decoder, "it has more than %d scans", MAX_SCANS);
}

static void open_image(struct decoder* decoder, const uint8_t* bytes, size_t length) {
  struct jpeg_decompress_struct* info = &decoder->info;
  info->err = jpeg_std_error(&decoder->errors);
  decoder->errors.error_exit = fail;
  decoder->errors.emit_message = ignore;
  jpeg_create_decompress(info);
  decoder->progress.progress_monitor = count_scans;
  info->progress = &decoder->progress;
  jpeg_mem_src(info, bytes, length);
  jpeg_read_header(info, TRUE);
  if (info->out_color_space == JCS_UNKNOWN) refuse(decoder, "unsupported number of channels (%d)", info->num_components);
}

static void read_region(struct decoder* decoder, uint32_t reduction, struct region region, uint8_t* out, size_t capacity) {
  struct jpeg_decompress_struct* info = &decoder->info;
  info->scale_num = 1;
  info->scale_denom = reduction;
  // This is the only DCT method that gives the same pixels with every instruction set.
  info->dct_method = JDCT_ISLOW;
  // Disabled: smoothing estimates missing progressive data, with different results in a crop.
  info->do_block_smoothing = FALSE;
  jpeg_start_decompress(info);
  const size_t channels = info->output_components, row_bytes = region.width * channels;
  const uint64_t right = (uint64_t)region.left + region.width, bottom = (uint64_t)region.top + region.height;
  if (right > info->output_width || bottom > info->output_height || capacity == 0 || row_bytes * region.height != capacity) {
    refuse(decoder, "the region is empty, or not inside the image at 1/%d of its size", (int)reduction);
  }
  JDIMENSION left = region.left > MARGIN_PX ? region.left - MARGIN_PX : 0;
  JDIMENSION width = (right + MARGIN_PX < info->output_width ? right + MARGIN_PX : info->output_width) - left;
  // This call moves the left edge to the start of a block.
  jpeg_crop_scanline(info, &left, &width);
  // Misalign the row on purpose: libjpeg-turbo bypasses the CPU caches when it writes aligned rows,
  // which would slow down the copy below.
  JSAMPROW row = info->mem->alloc_sarray((j_common_ptr)info, JPOOL_IMAGE, (width + 1) * channels, 1)[0] + channels;
  if (region.top > 0) jpeg_skip_scanlines(info, region.top);
  for (size_t y = 0; y < region.height; ++y) {
    if (jpeg_read_scanlines(info, &row, 1) != 1) refuse(decoder, "its row %d is missing", (int)(region.top + y));
    memcpy(out + y * row_bytes, row + (region.left - left) * channels, row_bytes);
  }
}

// This is a separate function because longjmp leaves the local variables of the function that
// called setjmp indeterminate, and the caller still needs `decoder`.
static bool attempt(struct decoder* decoder, const uint8_t* bytes, size_t length, struct header* header, uint32_t reduction,
                    const struct region* region, uint8_t* out, size_t capacity) {
  if (setjmp(decoder->failed)) return false;
  open_image(decoder, bytes, length);
  *header = (struct header){decoder->info.image_width, decoder->info.image_height, decoder->info.num_components};
  if (region != NULL) read_region(decoder, reduction, *region, out, capacity);
  return true;
}

// Reads the header. Unless `region` is null, also decodes that region into `out`, which must have
// exactly the right size. Rows below the region are never decoded. On failure, the reason is
// written to `message`, which must hold JMSG_LENGTH_MAX bytes.
bool convoy_jpeg_decode(const uint8_t* bytes, size_t length, struct header* header, uint32_t reduction, const struct region* region,
                        uint8_t* out, size_t capacity, char* message) {
  struct decoder decoder = {.message = message};
  const bool succeeded = attempt(&decoder, bytes, length, header, reduction, region, out, capacity);
  jpeg_destroy_decompress(&decoder.info);
  return succeeded;
}

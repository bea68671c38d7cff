// Verifies a backup of the cluster's state, whose format `lib/frame` defines.

const FRAME_BYTES = 16;
const [HEAD, PIECE, END] = [0x0401, 0x0402, 0x04ff];

const CRC_TABLE = Uint32Array.from({ length: 256 }, (_, byte) => {
  let value = byte;
  for (let bit = 0; bit < 8; bit += 1) value = (value >>> 1) ^ (value & 1 ? 0xedb88320 : 0);
  return value;
});

function crc32(data: Uint8Array, before = 0): number {
  return ~data.reduce((crc, byte) => (crc >>> 8) ^ (CRC_TABLE[(crc ^ byte) & 0xff] ?? 0), ~before) >>> 0;
}

function varint(value: number): number[] {
  return value < 128 ? [value] : [128 + (value % 128), ...varint(Math.floor(value / 128))];
}

/** Whether each record has its checksum, and the last one accounts for all pieces. */
export async function isIntact(file: Blob): Promise<boolean> {
  const read = async (from: number, length: number) =>
    new Uint8Array(await file.slice(from, from + length).arrayBuffer());
  let [pieces, bytes, crc] = [0, 0, 0];
  for (let at = 0; at + FRAME_BYTES <= file.size;) {
    const frame = await read(at, FRAME_BYTES);
    const fields = new DataView(frame.buffer);
    const [kind, length, isFirst] = [fields.getUint16(4, true), fields.getUint32(8, true), at === 0];
    const body = await read(at + FRAME_BYTES, length);
    if (crc32(body, crc32(frame.subarray(0, 12))) !== fields.getUint32(12, true)) return false;
    if (isFirst ? kind !== HEAD : kind !== PIECE && kind !== END) return false;
    at += FRAME_BYTES + length;
    if (kind === END) return at === file.size && body.join() === [pieces, bytes, crc].flatMap(varint).join();
    if (kind === PIECE) [pieces, bytes, crc] = [pieces + 1, bytes + length, crc32(body, crc)];
  }
  return false;
}

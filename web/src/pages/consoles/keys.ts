// The keys that type a text. A guest receives positions of keys, so its own layout decides what they mean.

export interface Key {
  keysym: number;
  code: string;
}

export const CONTROL = { keysym: 0xffe3, code: "ControlLeft" };
export const ALT = { keysym: 0xffe9, code: "AltLeft" };
const SHIFT = { keysym: 0xffe1, code: "ShiftLeft" };
const ALT_GRAPH = { keysym: 0xfe03, code: "AltRight" };
const TAB = { keysym: 0xff09, code: "Tab" };

const letters = (row: string) => Array.from(row, (letter) => `Key${letter}`);

/** The four rows of a keyboard, each from left to right. */
const POSITIONS = [
  ["Backquote", ...Array.from("1234567890", (digit) => `Digit${digit}`), "Minus", "Equal"],
  [...letters("QWERTYUIOP"), "BracketLeft", "BracketRight"],
  [...letters("ASDFGHJKL"), "Semicolon", "Quote", "Backslash"],
  ["IntlBackslash", ...letters("ZXCVBNM"), "Comma", "Period", "Slash"],
];

/** The rows alone, with Shift, and with AltGr. A space stands for no character, or for a dead key. */
const LAYOUTS = {
  us: [
    ["`1234567890-=", "qwertyuiop[]", "asdfghjkl;'\\", " zxcvbnm,./"],
    ["~!@#$%^&*()_+", "QWERTYUIOP{}", 'ASDFGHJKL:"|', " ZXCVBNM<>?"],
  ],
  uk: [
    ["`1234567890-=", "qwertyuiop[]", "asdfghjkl;'#", "\\zxcvbnm,./"],
    ['¬!"£$%^&*()_+', "QWERTYUIOP{}", "ASDFGHJKL:@~", "|ZXCVBNM<>?"],
    ["    €"],
  ],
  de: [
    [" 1234567890ß", "qwertzuiopü+", "asdfghjklöä#", "<yxcvbnm,.-"],
    ['°!"§$%&/()=?', "QWERTZUIOPÜ*", "ASDFGHJKLÖÄ'", ">YXCVBNM;:_"],
    ["  ²³   {[]}\\", "@ €        ~", "", "|      µ"],
  ],
  fr: [
    ["²&é\"'(-è_çà)=", "azertyuiop $", "qsdfghjklmù*", "<wxcvbn,;:!"],
    [" 1234567890°+", "AZERTYUIOP £", "QSDFGHJKLM%µ", ">WXCVBN?./§"],
    ["   #{[| \\^@]}", "  €"],
  ],
};

export type Layout = keyof typeof LAYOUTS;

export const LAYOUT_NAMES: { value: Layout; label: string }[] = [
  { value: "us", label: "English (US)" },
  { value: "uk", label: "English (UK)" },
  { value: "de", label: "German" },
  { value: "fr", label: "French" },
];

const WHITE_SPACE: Record<string, Key> = {
  " ": { keysym: 0x20, code: "Space" },
  "\n": { keysym: 0xff0d, code: "Enter" },
  "\t": TAB,
};

function chordOf(character: string, layout: Layout): Key[] | undefined {
  const blank = WHITE_SPACE[character];
  if (blank) return [blank];
  const point = character.codePointAt(0) ?? 0;
  for (const [level, rows] of LAYOUTS[layout].entries()) {
    for (const [row, characters] of rows.entries()) {
      const code = POSITIONS[row]?.[characters.indexOf(character)];
      if (!code) continue;
      const key = { keysym: point <= 0xff ? point : 0x1000000 + point, code };
      return level === 0 ? [key] : [level === 1 ? SHIFT : ALT_GRAPH, key];
    }
  }
  return undefined;
}

const dead = (keysym: number, code: string, ...held: Key[]) => [...held, { keysym, code }];

/** A dead key types its sign with a space after it, and its accent with one of the letters. */
const DEAD_KEYS: Partial<Record<Layout, { sign: string; accented: string; chord: Key[] }[]>> = {
  de: [
    { sign: "^", accented: "âêîôû", chord: dead(0xfe52, "Backquote") },
    { sign: "`", accented: "àèìòù", chord: dead(0xfe50, "Equal", SHIFT) },
    // With a space, this one gives different signs in Linux and Windows.
    { sign: "", accented: "áéíóú", chord: dead(0xfe51, "Equal") },
  ],
  fr: [
    { sign: "^", accented: "âêîôû", chord: dead(0xfe52, "BracketLeft") },
    { sign: "", accented: "äëïöü", chord: dead(0xfe57, "BracketLeft", SHIFT) },
    { sign: "~", accented: "", chord: dead(0xfe53, "Digit2", ALT_GRAPH) },
    { sign: "`", accented: "", chord: dead(0xfe50, "Digit7", ALT_GRAPH) },
  ],
};

function withDeadKey(character: string, layout: Layout): Key[][] | undefined {
  const key = DEAD_KEYS[layout]?.find(({ sign, accented }) => (sign + accented).includes(character.toLowerCase()));
  const second = chordOf(key?.sign === character ? " " : character.normalize("NFD").charAt(0), layout);
  return key && second && [key.chord, second];
}

/** For each stroke, the keys to hold together; and the characters that the layout cannot type. */
export function chordsFor(text: string, layout: Layout): { chords: Key[][]; missing: string[] } {
  const chords: Key[][] = [];
  const missing = new Set<string>();
  for (const character of text.replace(/\r\n?/g, "\n")) {
    const chord = chordOf(character, layout);
    const strokes = chord ? [chord] : withDeadKey(character, layout);
    if (strokes) chords.push(...strokes);
    else missing.add(character);
  }
  return { chords, missing: [...missing] };
}

const functionKey = (number: number) => ({ keysym: 0xffbd + number, code: `F${number}` });

/** What the browser or the user's own system would keep for itself. */
export const SPECIAL_KEYS: Record<string, Key[]> = {
  "Ctrl+Alt+Del": [CONTROL, ALT, { keysym: 0xffff, code: "Delete" }],
  "Ctrl+Alt+F1": [CONTROL, ALT, functionKey(1)],
  "Ctrl+Alt+F2": [CONTROL, ALT, functionKey(2)],
  "Ctrl+Alt+F7": [CONTROL, ALT, functionKey(7)],
  "Alt+Tab": [ALT, TAB],
  "Alt+F4": [ALT, functionKey(4)],
  "Windows key": [{ keysym: 0xffeb, code: "MetaLeft" }],
  Escape: [{ keysym: 0xff1b, code: "Escape" }],
  "Print Screen": [{ keysym: 0xff61, code: "PrintScreen" }],
};

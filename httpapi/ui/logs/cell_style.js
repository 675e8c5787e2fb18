// The class names for the style of a terminal's cell. Colours become the few that both themes show with enough contrast.

const HUES = ["red", "yellow", "green", "cyan", "blue", "magenta"];
const BASIC = ["plain", "red", "green", "yellow", "blue", "magenta", "cyan", "plain"];
const BRIGHT_BLACK = 8;
const CUBE_START = 16;
const CUBE_LEVELS = [0, 95, 135, 175, 215, 255];
const GREYS_START = 232;

export function styleOf(cell) {
  if (cell.isAttributeDefault()) return "";
  let style = "";
  if (cell.isBold()) style += " ansi-bold";
  if (cell.isDim()) style += " ansi-dim";
  if (cell.isItalic()) style += " ansi-italic";
  if (cell.isUnderline()) style += " ansi-underline";
  if (cell.isStrikethrough()) style += " ansi-strikethrough";
  if (cell.isInverse()) style += " ansi-reverse";
  if (!cell.isFgDefault()) style += ` ansi-${hueOf(cell.getFgColor(), cell.isFgRGB())}`;
  if (!cell.isBgDefault()) style += ` ansi-on-${hueOf(cell.getBgColor(), cell.isBgRGB())}`;
  return style.trimStart();
}

/** Name a colour, which is 0xRRGGBB or an index in the palette of 256. */
function hueOf(colour, isRgb) {
  if (isRgb) return nearestHue(colour >> 16, (colour >> 8) & 255, colour & 255);
  if (colour === BRIGHT_BLACK) return "grey";
  if (colour < CUBE_START) return BASIC[colour % BASIC.length];
  if (colour >= GREYS_START) return greyOf(8 + 10 * (colour - GREYS_START));
  const level = (step) => CUBE_LEVELS[Math.floor((colour - CUBE_START) / step) % CUBE_LEVELS.length];
  return nearestHue(level(36), level(6), level(1));
}

function nearestHue(red, green, blue) {
  const [low, high] = [Math.min(red, green, blue), Math.max(red, green, blue)];
  if (high - low < 40) return greyOf(high);
  const angle = Math.atan2(Math.sqrt(3) * (green - blue), 2 * red - green - blue);
  return HUES.at(Math.round(angle / (Math.PI / 3)));
}

function greyOf(level) {
  return level > 60 && level < 190 ? "grey" : "plain";
}

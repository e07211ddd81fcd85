// Finds a place for each shard in a picture.
//
// A group is a block of cells with its name above. If there are too many groups for that, all shards are one block in
// which the shards of a group follow each other.

const head = 22; // pixels for the name of a group
const apart = 14; // pixels between blocks
const blocksMax = 64;
const nameWidth = 88;

// layout returns blocks: {group, shards, x, y, columns, step}. A cell takes step pixels, gap included.
export function layout(groups, width, height) {
  return groups.length <= blocksMax && inBlocks(groups, width, height) || [inOne(groups, width, height)];
}

function inBlocks(groups, width, height) {
  const room = roomy(Math.max(...groups.map(group => group.shards.length), 1));
  for (let step = 40; step >= 5; step--) {
    for (let across = 1; across <= groups.length; across++) {
      const blockWidth = (width - (across - 1) * apart) / across;
      const columns = Math.floor(blockWidth / step);
      if (blockWidth < nameWidth || columns < 1) break;
      const down = Math.ceil(groups.length / across);
      const blockHeight = head + Math.ceil(room / columns) * step;
      if (down * blockHeight + (down - 1) * apart > height) continue;
      return groups.map((group, i) => ({
        ...group, columns, step, width: blockWidth,
        x: Math.round((i % across) * (blockWidth + apart)),
        y: head + Math.floor(i / across) * (blockHeight + apart),
      }));
    }
  }
}

// roomy leaves room for more shards, so that a move seldom changes the whole picture.
function roomy(n) {
  const step = 2 ** Math.max(0, Math.floor(Math.log2(n)) - 3);
  return Math.ceil((n + n / 16) / step) * step;
}

function inOne(groups, width, height) {
  const shards = groups.flatMap(group => group.shards);
  let step = Math.min(40, Math.sqrt(width * height / Math.max(1, shards.length)));
  while (step > 1 && Math.ceil(shards.length / Math.floor(width / step)) * step > height) step *= 0.995;
  return {shards, x: 0, y: 0, step, width, columns: Math.max(1, Math.floor(width / step))};
}

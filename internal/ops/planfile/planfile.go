package planfile

import (
	"bytes"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/flotilla-kv/flotilla/internal/base/shardlist"
	"github.com/flotilla-kv/flotilla/internal/base/textfile"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Plan maps shards to their groups.
type Plan map[uint64]uint64

// rowsMax limits the assignments of a plan, including repeated ones.
const rowsMax = 2 * shardmap.ShardsMax

// Parse reads a plan, which must name at least one shard. The caller must check it against its cluster.
func Parse(content []byte) (Plan, error) {
	text, err := decode(content)
	if err != nil {
		return nil, err
	}
	b := builder{plan: make(Plan), places: make(map[uint64]string)}
	if trimmed := strings.TrimSpace(text); strings.HasPrefix(trimmed, "{") || strings.HasPrefix(trimmed, "[") {
		err = b.readJSON(text)
	} else {
		err = b.readTable(text)
	}
	if err == nil && len(b.plan) == 0 {
		err = errors.New("it names no shard: want rows of shard and group, such as 7,3")
	}
	if err != nil {
		return nil, err
	}
	return b.plan, nil
}

func decode(content []byte) (string, error) {
	if bytes.HasPrefix(content, []byte("PK\x03\x04")) || bytes.HasPrefix(content, []byte("\xd0\xcf\x11\xe0")) {
		return "", errors.New("it is in a spreadsheet's own format: save it as CSV")
	}
	text, err := textfile.Decode(content)
	if errors.Is(err, textfile.ErrNotText) && !bytes.Contains(content, []byte{0}) {
		// Spreadsheets on Windows save CSV in a code page.
		text, err = textfile.Decode([]byte(textfile.ToUTF8(string(content))))
	}
	if err != nil {
		return "", fmt.Errorf("it is %w", err)
	}
	// Word processors replace these characters while one types.
	return strings.NewReplacer("\u00a0", " ", "–", "-", "“", `"`, "”", `"`, "→", "->").Replace(text), nil
}

// builder collects the assignments of a plan.
type builder struct {
	plan Plan
	// places says where the file first names each shard.
	places map[uint64]string
	rows   int
}

// add adds an assignment. The argument place says where it stands in the file.
func (b *builder) add(place, shardsText, groupText string) error {
	if b.rows++; b.rows > rowsMax {
		return fmt.Errorf("it has more than %d rows: is it the right file?", rowsMax)
	}
	shards, err := parseShards(shardsText)
	if err != nil {
		return fmt.Errorf("%s: %w", place, err)
	}
	group, isNumber := parseNumber(groupText)
	if !isNumber || group == 0 {
		return fmt.Errorf("%s: group %.40q: want the number of a group", place, groupText)
	}
	for _, shard := range shards {
		if earlier, isNamed := b.plan[uint64(shard)]; !isNamed {
			b.plan[uint64(shard)], b.places[uint64(shard)] = group, place
		} else if earlier != group {
			return fmt.Errorf("%s: shard %d is given to group %d, but %s gives it to group %d", place, shard, group, b.places[uint64(shard)], earlier)
		}
	}
	return nil
}

// parseNumber also accepts the decimals .0 and .00, which spreadsheets add.
func parseNumber(text string) (uint64, bool) {
	whole, decimals, hasPoint := strings.Cut(strings.TrimSpace(text), ".")
	n, err := strconv.ParseUint(whole, 10, 64)
	return n, err == nil && (!hasPoint || decimals == "0" || decimals == "00")
}

var (
	// numberWithComma matches a list of two shards that may be one number with a thousands separator or decimals.
	numberWithComma = regexp.MustCompile(`^([1-9]\d?,\d{3}|\d+,00?)$`)
	// date matches what spreadsheets make of a range such as 1-3.
	date = regexp.MustCompile(`^(\d+[-. ]+\pL{3,4}\.?|\pL{3,4}[-. ]+\d+|\d+[-./]\d+[-./]\d+)$`)
)

func parseShards(text string) ([]shardmap.ShardID, error) {
	text = strings.TrimSpace(text)
	switch shard, isNumber := parseNumber(text); {
	case isNumber && shard < shardmap.ShardsMax:
		return []shardmap.ShardID{shardmap.ShardID(shard)}, nil
	case numberWithComma.MatchString(text):
		return nil, fmt.Errorf("shard %q may be one number or two shards: write the number without a comma, or each shard in its own row", text)
	case date.MatchString(text):
		return nil, fmt.Errorf("shard %.40q looks like a date, which a spreadsheet makes of a range: format the column as text", text)
	}
	shards, err := shardlist.Parse(spacedDash.ReplaceAllString(text, "-"))
	if err != nil {
		return nil, fmt.Errorf("shard %w", err)
	}
	return shards, nil
}

var spacedDash = regexp.MustCompile(` *- *`)

// columns holds the positions of the shard and the group among the names of a header or of an object's fields.
type columns struct {
	shard, group int
	// hasCurrent is true if another column has the present group. A row may then leave the new one empty.
	hasCurrent bool
}

// findColumns finds the columns by their names. If one is named for the target, the column "group" is the present group.
func findColumns(names []string) (columns, error) {
	var shard, group, target, source []int
	for i, name := range names {
		switch strings.NewReplacer(" ", "", "_", "", "-", "").Replace(strings.ToLower(name)) {
		case "shard", "shards", "shardid":
			shard = append(shard, i)
		case "group", "groupid":
			group = append(group, i)
		case "to", "togroup", "target", "targetgroup", "newgroup", "destination":
			target = append(target, i)
		case "from", "fromgroup", "source", "oldgroup", "currentgroup":
			source = append(source, i)
		}
	}
	if len(target) > 0 {
		source, group = slices.Concat(source, group), target
	}
	if len(shard) != 1 || len(group) != 1 {
		return columns{}, fmt.Errorf(`got the names %.100q, want one "shard" and one "group" among them`, strings.Join(names, ", "))
	}
	return columns{shard: shard[0], group: group[0], hasCurrent: len(source) > 0}, nil
}

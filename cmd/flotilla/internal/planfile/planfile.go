package planfile

import (
	"bytes"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/shardlist"
	"github.com/flotilla-kv/flotilla/internal/base/textfile"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Plan maps shards to their groups.
type Plan map[uint64]uint64

// rowsMax limits the assignments of a plan, including repeated ones.
const rowsMax = 2 * shardmap.ShardsMax

// Parse reads a plan, which must name at least one shard. The caller must check it against its cluster.
//
// doubtfulLines has the numbers of the lines that were skipped as comments, but may be rows whose first cell begins with
// "# ". A row that is commented out looks the same, so they are no error.
func Parse(content []byte) (plan Plan, doubtfulLines []int, err error) {
	text, err := decode(content)
	if err != nil {
		return nil, nil, err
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
		return nil, nil, err
	}
	return b.plan, b.doubtfulLines, nil
}

func decode(content []byte) (string, error) {
	if bytes.HasPrefix(content, []byte("PK\x03\x04")) || bytes.HasPrefix(content, []byte("\xd0\xcf\x11\xe0")) {
		return "", errors.New("it is in a spreadsheet's own format: save it as CSV")
	}
	text, err := textfile.Decode(content)
	if err != nil {
		return "", fmt.Errorf("it is %w", err)
	}
	return text, nil
}

// builder collects the assignments of a plan.
type builder struct {
	plan Plan
	// places says where the file first names each shard.
	places map[uint64]string
	rows   int
	// doubtfulLines is that result of Parse.
	doubtfulLines []int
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
	// splitNumber matches a list in which a comma or a space may belong to a number.
	splitNumber = regexp.MustCompile(strings.Join([]string{
		`^[1-9]\d?[, ]\d{3}$`,      // 1,500
		`^\d+,00?$`,                // 7,0
		`^[\d, ]+-[1-9][, ]\d{3}$`, // 0-1,500
		`^[1-9][, ]\d{3}-\d+$`,     // 1,500-1600
		`\d[, ]0\d`,                // 7,1,023
	}, "|"))
	// date matches what spreadsheets make of a range such as 1-3.
	date = regexp.MustCompile(`^(\d+[-. ]+\pL{3,4}\.?|\pL{3,4}[-. ]+\d+|\d+[-./]\d+[-./]\d+)$`)
)

func parseShards(text string) ([]shardmap.ShardID, error) {
	text = strings.Join(strings.Fields(text), " ") // Spreadsheets separate thousands with other kinds of spaces.
	switch shard, isNumber := parseNumber(text); {
	case isNumber && shard < shardmap.ShardsMax:
		return []shardmap.ShardID{shardmap.ShardID(shard)}, nil
	case splitNumber.MatchString(text):
		return nil, fmt.Errorf("shard %.40q may be one number or two shards: write numbers without separators, or each shard in its own row", text)
	case date.MatchString(text):
		return nil, fmt.Errorf("shard %.40q looks like a date, which a spreadsheet makes of a range: format the column as text", text)
	}
	shards, err := shardlist.Parse(text)
	if err != nil {
		return nil, fmt.Errorf("shard %w", err)
	}
	return shards, nil
}

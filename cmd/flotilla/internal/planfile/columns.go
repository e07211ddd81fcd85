package planfile

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// columns says which columns of a plan file have the shard and its new group, found by the names in a header or a JSON
// object. People write these files for flotilla shard move --file, so a row is refused if another column may be meant.
type columns struct {
	names        []string
	shard, group int
	// hasCurrent is true if another column has the present group. A row may then leave the new one empty.
	hasCurrent bool
	// pins has the columns with the pins of flotilla shard list, and unknown those whose names mean nothing here. The
	// author may have put the new group there. Both are empty if a column is named for the target.
	pins, unknown []int
}

var (
	// targetName and sourceName match the names of the new and of the present group, without spaces and in lower case.
	targetName = regexp.MustCompile(`^(group)?(to|moveto|target|new|dest|destination)(group)?(id)?$`)
	sourceName = regexp.MustCompile(`^(group)?(from|movefrom|source|old|current)(group)?(id)?$`)
	// otherNames lists columns that never have the new group. The first four are those of flotilla shard list.
	otherNames = []string{"generation", "state", "keys", "bytes", "size", "ticket"}
	// textNames lists further such columns, which have free text.
	textNames = []string{"note", "notes", "comment", "reason"}
	// percentileName matches names such as p99 and p99.9(ms), whose columns have measurements.
	percentileName = regexp.MustCompile(`^(latency)?p\d\d`)
	// groupCell matches a cell that may name a group.
	groupCell = regexp.MustCompile(`(?i)^(g|group)? *[1-9]\d*([.,]00?)?$`)
)

// findColumns finds the columns by their names. If one is named for the target, the column "group" is the present group.
func findColumns(names []string) (columns, error) {
	var shard, group, target, source, pins, unknown []int
	for i, name := range names {
		switch name = strings.NewReplacer(" ", "", "_", "", "-", "").Replace(strings.ToLower(name)); {
		case name == "shard" || name == "shards" || name == "shardid":
			shard = append(shard, i)
		case name == "group" || name == "groupid":
			group = append(group, i)
		case targetName.MatchString(name):
			target = append(target, i)
		case sourceName.MatchString(name):
			source = append(source, i)
		case name == "pinned" || name == "pinnedto":
			pins = append(pins, i)
		case name == "" && i == 0: // Programs such as pandas number the rows there.
		case !slices.Contains(otherNames, name) && !slices.Contains(textNames, name) && !percentileName.MatchString(name):
			unknown = append(unknown, i)
		}
	}
	if len(target) > 0 {
		source, group = slices.Concat(source, group), target
		pins, unknown = nil, nil
	}
	if len(shard) != 1 || len(group) != 1 {
		return columns{}, fmt.Errorf(`got the names %.100q, want one "shard" and one "group" among them`, strings.Join(names, ", "))
	}
	return columns{names: names, shard: shard[0], group: group[0], hasCurrent: len(source) > 0, pins: pins, unknown: unknown}, nil
}

// joinNames restores names such as "new group" in a header that was split at its spaces. If no column is named for the
// target, "from group" stays two columns, because "group" is then the new group.
func joinNames(words []string) (names []string) {
	isTarget := func(word string) bool { return targetName.MatchString(strings.ToLower(word)) }
	if !slices.ContainsFunc(words, isTarget) {
		return words
	}
	for i := 0; i < len(words); i++ {
		name := words[i]
		namesGroup := isTarget(name) || sourceName.MatchString(strings.ToLower(name))
		if namesGroup && i+1 < len(words) && strings.EqualFold(words[i+1], "group") {
			i++
			name += " " + words[i]
		}
		names = append(names, name)
	}
	return names
}

// lastWithGroup returns the last column in which the new group may stand.
func (c columns) lastWithGroup() int {
	return slices.Max(slices.Concat([]int{c.group}, c.pins, c.unknown))
}

// checkShort refuses a row that ends before the new group, if its last cell seems to be that group in the place of a text.
func (c columns) checkShort(cells []string) error {
	last := len(cells) - 1
	if last < 0 || last >= c.group {
		return nil
	}
	if slices.Contains(textNames, strings.ToLower(c.names[last])) && groupCell.MatchString(cells[last]) {
		return fmt.Errorf("it lacks a cell, so %.40q may belong to the column %q or %q: add an empty cell", cells[last], c.names[last], c.names[c.group])
	}
	return nil
}

// checkOthers refuses a row whose new group may stand in another column. The row must have a cell for each name.
func (c columns) checkOthers(cells []string) error {
	group, _ := parseNumber(cells[c.group])
	for _, i := range slices.Concat(c.pins, c.unknown) {
		switch other, _ := parseNumber(cells[i]); {
		case other == group || !groupCell.MatchString(cells[i]):
		case slices.Contains(c.pins, i):
			return fmt.Errorf("the group is %.40q, but the column %q has %.40q: write the new group into both, or remove that column",
				cells[c.group], c.names[i], cells[i])
		default:
			return fmt.Errorf(`the column %.40q has %.40q, which may be a group: name the column with the new group "to"`, c.names[i], cells[i])
		}
	}
	return nil
}

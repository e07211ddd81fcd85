package planfile

import (
	"errors"
	"slices"
	"strings"
)

// findHeader returns a table with the header of a text, and the number of its line, or 0 if there is none. It takes the
// last line before the rows that names the columns, because a title may also have the words "shard" and "group".
func findHeader(text string) (t table, number int) {
	for l := range linesOf(text) {
		if strings.TrimSpace(l.row) == "" {
			continue
		}
		if t.mayBeRow(withoutArrows(l.row)) {
			break
		}
		if next, err := headerOf(l); err == nil {
			t, number = next, l.number
		}
	}
	return t, number
}

// mayBeRow reports whether a line seems to name shards, even if it has a mistake. Such a line is never a title.
func (t *table) mayBeRow(row string) bool {
	if sentence.MatchString(row) {
		return true
	}
	if t.header != nil {
		cells, _ := split(row, t.separator)
		if t.header.shard < len(cells) && hasDigit(cells[t.header.shard]) {
			return true
		}
	}
	cells, err := split(row, separatorOf(row, false /* isHeader */))
	if err == nil {
		_, err = parseShards(cells[0])
	}
	return err == nil
}

// headerOf reads a line as a header. A # belongs to a name if it ends that name, as in "ticket #", or if a column that
// the plan needs follows it.
func headerOf(l line) (table, error) {
	t, err := parseHeader(l.row)
	whole, wholeErr := parseHeader(l.row + l.comment)
	switch {
	case wholeErr != nil, whole.separator == ' ':
		return t, err
	case err != nil, strings.HasPrefix(l.comment, "#"+string(whole.separator)), whole.header.hasCurrent && !t.header.hasCurrent:
		return whole, nil
	}
	return t, nil
}

func parseHeader(row string) (table, error) {
	row = withoutArrows(row)
	separator := separatorOf(row, true /* isHeader */)
	names, err := split(row, separator)
	if err != nil {
		return table{}, err
	}
	if separator == ' ' {
		isNumber := func(word string) bool { return word != "" && strings.Trim(word, "0123456789") == "" }
		if slices.ContainsFunc(names, isNumber) {
			return table{}, errors.New("it has a number among the names of the columns")
		}
		names = joinNames(names)
	}
	header, err := findColumns(names)
	return table{separator: separator, header: &header}, err
}

// readCommentedHeader takes a comment for the header if it names the group and then the shard. No other comment needs
// that, because rows without a header must have a shard and then a group.
func (t *table) readCommentedHeader(text string) {
	separator := separatorOf(text, true /* isHeader */)
	cells, _ := split(text, separator)
	if header, err := findColumns(cells); err == nil && len(cells) == 2 && header.group == 0 {
		t.header, t.separator = &header, separator
	}
}

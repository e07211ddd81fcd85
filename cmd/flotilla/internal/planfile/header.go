package planfile

import (
	"errors"
	"slices"
	"strings"
)

// findHeader returns a table for the first line that names the columns. It returns nil if there is none before the rows.
func findHeader(lines []string) *table {
	for i, line := range lines {
		line = strings.TrimSpace(line)
		if isComment(line) && strings.IndexAny(line, ",;\t") != 1 { // "#" alone may name a column.
			// Rows without a header have a shard and then a group, so only the other order must not be overlooked.
			t, err := parseHeader(strings.TrimLeft(line, `"# `), i+1)
			if err == nil && len(t.names) == 2 && t.group == 0 && !slices.ContainsFunc(lines[i+1:], isHeader) {
				return t
			}
			continue
		}
		if t, err := parseHeader(lines[i], i+1); err == nil {
			return t
		}
		if cells, _ := splitPair(line); len(cells) > 0 && isShards(cells[0]) {
			break
		}
	}
	return nil
}

func isHeader(line string) bool {
	_, err := parseHeader(line, 0)
	return err == nil && !isComment(line)
}

// parseHeader reads the line with the given number as a header. Only a # between spaces begins a comment, because a name
// such as "ticket #" may end with one.
func parseHeader(line string, number int) (*table, error) {
	line, _, _ = strings.Cut(line, " # ")
	separator := ' '
	if i := strings.IndexAny(line, "\t;"); i >= 0 {
		separator = rune(line[i])
	} else if strings.Contains(line, ",") {
		separator = ','
	}
	names, err := split(line, separator)
	if err != nil {
		return nil, err
	}
	if separator == ' ' {
		if slices.ContainsFunc(names, isShards) {
			return nil, errors.New("it has a number among the names of the columns")
		}
		names = joinNames(names)
	}
	header, err := findColumns(names)
	return &table{columns: header, separator: separator, headerLine: number}, err
}

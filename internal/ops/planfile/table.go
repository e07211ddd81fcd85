package planfile

import (
	"cmp"
	"encoding/csv"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// table reads the rows of a plan.
type table struct {
	// separator is set by the header. If it is 0, each row may have its own.
	separator rune
	// header is nil if the table has none.
	header *columns
}

func (b *builder) readTable(text string) error {
	var t table
	number, pending := 0, ""
	for line := range strings.SplitSeq(text, "\n") {
		number++
		// A quoted cell may have several lines.
		row, comment, isOpen := cutComment(pending + line)
		if pending = ""; isOpen && len(row) < rowBytesMax {
			pending = row + " "
			continue
		}
		place := fmt.Sprint("line ", number)
		shards, group, err := t.readLine(row, comment, b.rows == 0)
		if err != nil {
			return fmt.Errorf("%s: %w", place, err)
		}
		if shards == "" && group == "" {
			continue
		}
		if err := b.add(place, shards, group); err != nil {
			return err
		}
	}
	if pending != "" {
		return fmt.Errorf("a quotation mark is not closed in %.40q", pending)
	}
	return nil
}

// rowBytesMax limits a row that spans several lines.
const rowBytesMax = 4096

// cutComment cuts a line at a # that begins a word outside quotation marks. It reports whether one of those is still
// open.
func cutComment(line string) (row, comment string, isOpen bool) {
	for i, r := range line {
		beginsWord := i == 0 || line[i-1] == ' '
		if r == '"' {
			isOpen = !isOpen
		} else if r == '#' && beginsWord && !isOpen {
			return line[:i], line[i:], false
		}
	}
	return line, "", isOpen
}

var (
	// hint matches the first line with which Excel names its separator.
	hint = regexp.MustCompile(`^"?sep=.?"?$`)
	// sentence matches a row in words, such as "shard 7 to group 3".
	sentence = regexp.MustCompile(`(?i)^ *(?:shards? +)?([-\d, ]+?) *(?:(?:to|->|:) +group|to|group) +(\d+) *$`)
	// spacedComma matches a comma with the spaces around it.
	spacedComma = regexp.MustCompile(` *, *`)
	// formulaError matches a cell in which a spreadsheet reports a failed formula, such as #N/A or #REF!.
	formulaError = regexp.MustCompile(`^(#(?:N/[AD]|NV|[\p{Lu}¡¿/0_]+[!?]))"?(?: *$| *[\t,;|]| +\d+ *$)`)
)

// readLine is like readRow, but makes sure that the line's comment hides neither an assignment nor a header.
func (t *table) readLine(row, comment string, isFirst bool) (shards, group string, err error) {
	const indent = " \t\""
	if strings.HasPrefix(strings.TrimLeft(row, indent), "#") {
		// A spreadsheet puts a comment into quotation marks.
		row, comment = "", row+comment
	}
	shards, group, err = t.readRow(row, isFirst)
	if err != nil || shards != "" || group != "" || comment == "" {
		return shards, group, err
	}
	text := strings.TrimLeft(comment, indent)
	if cell := formulaError.FindStringSubmatch(text); cell != nil {
		return "", "", fmt.Errorf("%.40q is the error of a formula in a spreadsheet: correct that cell", cell[1])
	}
	if t.header == nil && isFirst {
		t.readCommentedHeader(strings.TrimLeft(text, "# "))
	} else if t.header != nil && !strings.HasPrefix(text, "# ") && t.isAssignment(row+comment) {
		return "", "", fmt.Errorf("%.40q may be a comment or a cell: put a space after the # of a comment, and remove the # from a cell", text)
	}
	return "", "", nil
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

// isAssignment reports whether a line has shards and a group in the columns that the header names.
func (t *table) isAssignment(line string) bool {
	cells, err := split(line, t.separator)
	if err != nil || len(cells) <= max(t.header.shard, t.header.group) {
		return false
	}
	_, err = parseShards(cells[t.header.shard])
	_, isGroup := parseNumber(cells[t.header.group])
	return err == nil && isGroup
}

// readRow returns the shards and the group of a row. Both are empty if the row assigns nothing.
func (t *table) readRow(row string, isFirst bool) (shards, group string, err error) {
	if words := sentence.FindStringSubmatch(row); words != nil {
		return words[1], words[2], nil
	}
	if strings.Trim(row, " \t,;|-:\"") == "" || hint.MatchString(row) {
		return "", "", nil
	}
	row = strings.NewReplacer("->", ":", "=>", ":").Replace(row)
	isHeader := isFirst && t.header == nil && !strings.ContainsAny(row, "0123456789")
	separator := cmp.Or(t.separator, separatorOf(row, isHeader))
	cells, err := split(row, separator)
	switch {
	case err != nil:
		return "", "", err
	case isHeader:
		if separator == ' ' {
			cells = joinNames(cells)
		}
		header, err := findColumns(cells)
		t.header, t.separator = &header, separator
		return "", "", err
	case t.header != nil:
		return t.byHeader(cells)
	}
	cells = slices.DeleteFunc(cells, func(cell string) bool { return cell == "" })
	if len(cells) != 2 {
		return "", "", fmt.Errorf(`%.60q: want a shard and a group, or a first line that names the columns, such as "shard,group,note"`, row)
	}
	return cells[0], cells[1], nil
}

func (t *table) byHeader(cells []string) (shards, group string, err error) {
	width := len(t.header.names)
	if len(cells) > width && strings.Join(cells[width:], "") != "" {
		return "", "", errors.New("it has more cells than the header: put a list of shards into quotation marks")
	}
	if t.separator == ' ' && t.header.hasCurrent && len(cells) < width {
		return "", "", errors.New("it lacks a cell, and spaces do not show which: write - in an empty cell")
	}
	cells = append(cells, make([]string, width)...)
	shards, group = cells[t.header.shard], cells[t.header.group]
	switch {
	case (group == "" || group == "-") && t.header.hasCurrent:
		return "", "", t.header.checkOthers(cells)
	case shards == "" || group == "":
		return "", "", errors.New("it lacks a shard or a group")
	}
	return shards, group, t.header.checkOthers(cells)
}

// separatorOf guesses the separator of a row. In "0-63,100 5" it is the space, and in "7, 3" the comma.
func separatorOf(row string, isHeader bool) rune {
	row = strings.TrimSpace(row)
	if i := strings.IndexAny(row, "\t;|:="); i >= 0 {
		return rune(row[i])
	}
	compact := spacedDash.ReplaceAllString(spacedComma.ReplaceAllString(row, ","), "-")
	if strings.Contains(row, ",") && (isHeader || strings.Contains(compact, `",`) || !strings.Contains(compact, " ")) {
		return ','
	}
	return ' '
}

// split returns the trimmed cells of a row, of which there is at least one.
func split(row string, separator rune) ([]string, error) {
	if separator == ' ' {
		row = strings.Join(strings.Fields(spacedComma.ReplaceAllString(row, ",")), " ")
	}
	r := csv.NewReader(strings.NewReader(row))
	r.Comma, r.LazyQuotes, r.TrimLeadingSpace = separator, true, separator != '\t'
	cells, err := r.Read()
	if err != nil {
		return nil, fmt.Errorf("%.60q cannot be split into cells", row)
	}
	for i := range cells {
		cells[i] = strings.TrimSpace(cells[i])
	}
	return cells, nil
}

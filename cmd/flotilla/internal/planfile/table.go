package planfile

import (
	"cmp"
	"encoding/csv"
	"errors"
	"fmt"
	"iter"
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
	t, headerLine := findHeader(text)
	for l := range linesOf(text) {
		place := fmt.Sprint("line ", l.number)
		switch {
		case l.isOpen:
			return fmt.Errorf("a quotation mark is not closed in %.40q", l.row)
		case l.number < headerLine && t.isAssignment(l.row):
			return fmt.Errorf("%s: it is a row above the header: move the header to the top", place)
		case l.number <= headerLine:
			continue
		}
		shards, group, err := t.readLine(l, b.rows == 0)
		if err != nil {
			return fmt.Errorf("%s: %w", place, err)
		}
		if shards == "" && group == "" {
			if t.header != nil && strings.TrimSpace(l.row) == "" && t.isAssignment(l.comment) {
				b.doubtfulLines = append(b.doubtfulLines, l.number)
			}
			continue
		}
		if err := b.add(place, shards, group); err != nil {
			return err
		}
	}
	return nil
}

// line is a line of a table, or several if a quoted cell spans them.
type line struct {
	// number is that of the last line.
	number       int
	row, comment string
	// isOpen is true if the file ends within quotation marks.
	isOpen bool
}

// indent has the characters that may precede a comment that fills its line. A spreadsheet puts it into quotation marks.
const indent = " \t\""

func linesOf(text string) iter.Seq[line] {
	return func(yield func(line) bool) {
		number, pending := 0, ""
		for part := range strings.SplitSeq(text, "\n") {
			number++
			row, comment, isOpen := cutComment(pending + part)
			if pending = ""; isOpen && len(row) < rowBytesMax {
				pending = row + " "
				continue
			}
			if strings.HasPrefix(strings.TrimLeft(row, indent), "#") {
				row, comment = "", row+comment
			}
			if !yield(line{number: number, row: row, comment: comment}) {
				return
			}
		}
		if pending != "" {
			yield(line{number: number, row: pending, isOpen: true})
		}
	}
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
	// totalLabel matches the first cell of the row in which a spreadsheet adds up its columns.
	totalLabel = regexp.MustCompile(`(?i)^((grand |sub)?totals?|sum):?$`)
	// spacedComma matches a comma with the spaces around it.
	spacedComma = regexp.MustCompile(` *, *`)
	// formulaError matches a cell in which a spreadsheet reports a failed formula, such as #N/A or #REF!.
	formulaError = regexp.MustCompile(`^(#(?:N/[AD]|NV|[\p{Lu}¡¿/0_]+[!?]))"?(?: *$| *[\t,;|]| +\d+ *$)`)
)

// readLine is like readRow, but makes sure that the line's comment hides neither an assignment nor a header.
func (t *table) readLine(l line, isFirst bool) (shards, group string, err error) {
	text := strings.TrimLeft(l.comment, indent)
	if t.mayHideCells(l) {
		return "", "", fmt.Errorf(`%.40q may be a comment or a cell: remove the # from a cell, or give a comment its own line that begins with "# "`, text)
	}
	shards, group, err = t.readRow(l.row, isFirst)
	if err != nil || shards != "" || group != "" || l.comment == "" {
		return shards, group, err
	}
	if cell := formulaError.FindStringSubmatch(text); cell != nil {
		return "", "", fmt.Errorf("%.40q is the error of a formula in a spreadsheet: correct that cell", cell[1])
	}
	if t.header == nil && isFirst {
		t.readCommentedHeader(strings.TrimLeft(text, "# "))
	}
	return "", "", nil
}

// mayHideCells reports whether the # of a line may belong to a cell of text, with the new group in a later cell.
func (t *table) mayHideCells(l line) bool {
	if t.header == nil || l.comment == "" {
		return false
	}
	whole := l.row + l.comment
	if strings.TrimSpace(l.row) == "" {
		// A tab that separates cells is no indentation.
		text := strings.TrimLeftFunc(whole, func(r rune) bool { return r == ' ' || (r == '\t' && t.separator != r) })
		return !strings.HasPrefix(text, "# ") && t.isAssignment(whole)
	}
	visible, _ := split(l.row, t.separator)
	cells, _ := split(whole, t.separator)
	last := len(visible) - 1
	if len(cells) <= len(visible) || last == max(t.header.shard, t.header.group) {
		return false
	}
	hidesAssignment := last < t.header.group && t.isAssignment(whole)
	return hidesAssignment || (last < t.header.lastWithGroup() && slices.ContainsFunc(cells[last+1:], groupCell.MatchString))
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
	if isFirst && t.header == nil && !hasDigit(row) {
		*t, err = parseHeader(row) // The error says why this is no header.
		return "", "", err
	}
	row = withoutArrows(row)
	cells, err := split(row, cmp.Or(t.separator, separatorOf(row, false /* isHeader */)))
	switch {
	case err != nil:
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

func hasDigit(text string) bool { return strings.ContainsAny(text, "0123456789") }

func withoutArrows(row string) string {
	return strings.ReplaceAll(strings.ReplaceAll(row, "->", ":"), "=>", ":")
}

func (t *table) byHeader(cells []string) (shards, group string, err error) {
	width := len(t.header.names)
	if len(cells) > width && strings.Join(cells[width:], "") != "" {
		return "", "", errors.New("it has more cells than the header: put a list of shards into quotation marks")
	}
	if t.separator == ' ' && t.header.hasCurrent && len(cells) < width {
		return "", "", errors.New("it lacks a cell, and spaces do not show which: write - in an empty cell")
	}
	if err := t.header.checkShort(cells); err != nil {
		return "", "", err
	}
	cells = append(cells, make([]string, width)...)
	shards, group = cells[t.header.shard], cells[t.header.group]
	switch {
	case (group == "" || group == "-") && t.header.hasCurrent:
		return "", "", t.header.checkOthers(cells)
	case shards == "" || group == "":
		return "", "", errors.New("it lacks a shard or a group")
	case totalLabel.MatchString(cells[0]):
		return "", "", fmt.Errorf("%q seems to begin a row of sums: remove that row", cells[0])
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

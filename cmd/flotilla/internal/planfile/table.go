package planfile

import (
	"encoding/csv"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"
)

var (
	// commentMark matches a # that begins a word.
	commentMark = regexp.MustCompile(`(^|\s)#`)
	// formulaError matches a line whose first cell reports a failed formula, such as #N/A or #REF!.
	formulaError = regexp.MustCompile(`^[\s"]*(#(?:N/[AD]|NV|[\p{Lu}¡¿/0_]+[!?]))"?(?: *$| *[\t,;]| +\d+ *$)`)
	// totalLabel matches the first cell of the row in which a spreadsheet adds up its columns.
	totalLabel = regexp.MustCompile(`(?i)^((grand |sub)?totals?|sum):?$`)
	// spacedComma matches a comma with the spaces around it.
	spacedComma = regexp.MustCompile(` *, *`)

	errQuote = errors.New(`a quotation mark is out of place or not closed: put the cell into quotation marks, and write "" for one within`)
)

func linePlace(number int) string { return fmt.Sprint("line ", number) }

// readTable reads the CSV form of a plan, which assigns shards to groups for flotilla shard move --file. The text may come
// from a spreadsheet, an editor or flotilla shard list. Whatever is ambiguous is refused, because it could move a wrong
// shard.
func (b *builder) readTable(text string) error {
	lines := strings.Split(text, "\n")
	for i, line := range lines {
		if cell := formulaError.FindStringSubmatch(line); cell != nil {
			return fmt.Errorf("line %d: %.40q is the error of a formula in a spreadsheet: correct that cell", i+1, cell[1])
		}
	}
	if t := findHeader(lines); t != nil {
		return b.readRows(t, lines)
	}
	return b.readPairs(lines)
}

// readPairs reads a table without a header.
func (b *builder) readPairs(lines []string) error {
	for i, line := range lines {
		cells, err := splitPair(line)
		switch {
		case err != nil:
		case len(cells) == 0:
			continue
		case b.rows == 0 && !strings.ContainsAny(line, "0123456789"):
			_, err = parseHeader(line, i+1) // The error says why this is no header.
		case len(cells) != 2:
			err = fmt.Errorf(`%.60q: want a shard and a group, or a first line that names the columns, such as "shard,group,note"`, line)
		}
		if err != nil {
			return fmt.Errorf("line %d: %w", i+1, err)
		}
		if len(cells) == 2 {
			err = b.add(linePlace(i+1), cells[0], cells[1])
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// splitPair returns the non-empty cells of a row without a header. In "0-63,100 5" the space separates them, and in
// "7, 3" the comma.
func splitPair(line string) ([]string, error) {
	if isComment(line) {
		return nil, nil
	}
	line, _ = cutComment(line)
	separator := ','
	if i := strings.IndexAny(line, "\t;"); i >= 0 {
		separator = rune(line[i])
	} else if compact := spacedComma.ReplaceAllString(line, ","); len(strings.Fields(compact)) > 1 && !strings.Contains(compact, `",`) {
		separator = ' '
	}
	cells, err := split(line, separator)
	return slices.DeleteFunc(cells, func(cell string) bool { return cell == "" }), err
}

// table is a table with a header.
type table struct {
	columns
	separator rune
	// headerLine is the number of the header's line, counted from 1.
	headerLine int
}

// readRows reads a table with a header.
func (b *builder) readRows(t *table, lines []string) error {
	// rows has the same lines, so that the reader's positions are those of the file. Only the rows are not empty.
	rows := make([]string, len(lines))
	for i, line := range lines {
		switch isRow := t.isAssignment(line); {
		case i+1 < t.headerLine && isRow && !isComment(line):
			return fmt.Errorf("line %d: it is a row above the header: move the header to the top", i+1)
		case i+1 <= t.headerLine:
		case !isComment(line):
			rows[i] = withSingleSpaces(line, t.separator)
		case isRow && strings.HasPrefix(strings.TrimLeft(line, " "), "# "):
			b.doubtfulLines = append(b.doubtfulLines, i+1)
		case isRow:
			return fmt.Errorf("line %d: %w", i+1, commentOrCell(line))
		}
	}
	r := newReader(strings.Join(rows, "\n"), t.separator)
	for {
		cells, err := r.Read()
		if errors.Is(err, io.EOF) {
			return nil
		} else if parse, ok := errors.AsType[*csv.ParseError](err); ok {
			return fmt.Errorf("line %d: %w", parse.StartLine, errQuote)
		} else if err != nil {
			return err
		}
		number, _ := r.FieldPos(0)
		isLiteral := func(cell int) bool {
			line, column := r.FieldPos(cell)
			before, text := rows[line-1][:column-1], rows[line-1][column-1:]
			return strings.HasPrefix(text, `"`) || (strings.HasPrefix(text, "#") && !strings.HasSuffix(before, " "))
		}
		shards, group, err := t.readRow(trimAll(cells), isLiteral)
		if err != nil {
			return fmt.Errorf("line %d: %w", number, err)
		}
		if shards != "" {
			if err := b.add(linePlace(number), shards, group); err != nil {
				return err
			}
		}
	}
}

// readRow returns the shards and the group of a row. Both are empty if the row assigns nothing.
func (t *table) readRow(cells []string, isLiteral func(cell int) bool) (shards, group string, err error) {
	cells, err = t.withoutComment(cells, isLiteral)
	switch width := len(t.names); {
	case err != nil, strings.Join(cells, "") == "":
		return "", "", err
	case len(cells) > width && strings.Join(cells[width:], "") != "":
		return "", "", errors.New("it has more cells than the header: put a list of shards into quotation marks")
	case len(cells) < width && t.separator == ' ' && t.hasCurrent:
		return "", "", errors.New("it lacks a cell, and spaces do not show which: write - in an empty cell")
	}
	if err := t.checkShort(cells); err != nil {
		return "", "", err
	}
	cells = append(cells, make([]string, len(t.names))...)
	shards, group = cells[t.shard], cells[t.group]
	switch {
	case (group == "" || group == "-") && t.hasCurrent:
		return "", "", t.checkOthers(cells)
	case shards == "" || group == "":
		return "", "", errors.New("it lacks a shard or a group")
	case totalLabel.MatchString(cells[0]):
		return "", "", fmt.Errorf("%q seems to begin a row of sums: remove that row", cells[0])
	}
	return shards, group, t.checkOthers(cells)
}

// withoutComment removes the comment at the end of a row. It refuses one that may be text, with the new group in a later
// cell. A literal cell has no comment: it is quoted, or its # follows a separator without a space, as in "7,#N/A".
func (t *table) withoutComment(cells []string, isLiteral func(cell int) bool) ([]string, error) {
	for i, cell := range cells {
		rest, hasComment := cutComment(cell)
		switch {
		case !hasComment || isLiteral(i):
		case i < t.lastWithGroup() && i != max(t.shard, t.group) && slices.ContainsFunc(cells[i+1:], mayBeGroup):
			return nil, commentOrCell(cell)
		case rest == "" && t.separator == ' ':
			return cells[:i], nil
		default:
			return append(cells[:i], rest), nil
		}
	}
	return cells, nil
}

func mayBeGroup(cell string) bool {
	_, isNumber := parseNumber(cell)
	return isNumber || groupCell.MatchString(cell)
}

func commentOrCell(text string) error {
	return fmt.Errorf(`%.40q may have a comment or be a cell: remove the # from a cell, or give a comment its own line that begins with "# "`, text)
}

// isAssignment reports whether a line has shards and a group in the columns that the header names.
func (t *table) isAssignment(line string) bool {
	cells, _ := split(line, t.separator)
	if len(cells) <= max(t.shard, t.group) {
		return false
	}
	_, isGroup := parseNumber(cells[t.group])
	return isGroup && isShards(cells[t.shard])
}

func isShards(text string) bool {
	_, err := parseShards(text)
	return err == nil
}

// isComment reports whether a whole line is a comment. A spreadsheet may have put it into quotation marks.
func isComment(line string) bool { return strings.HasPrefix(strings.TrimLeft(line, " \t\""), "#") }

func cutComment(text string) (rest string, found bool) {
	if at := commentMark.FindStringIndex(text); at != nil {
		return strings.TrimSpace(text[:at[0]]), true
	}
	return text, false
}

// withSingleSpaces prepares a line for a CSV reader. If spaces separate its cells, it leaves one between them, and none in
// a list of shards.
func withSingleSpaces(line string, separator rune) string {
	if separator != ' ' {
		return strings.TrimRight(line, " ")
	}
	return strings.Join(strings.Fields(spacedComma.ReplaceAllString(line, ",")), " ")
}

func newReader(text string, separator rune) *csv.Reader {
	r := csv.NewReader(strings.NewReader(text))
	r.Comma, r.FieldsPerRecord, r.TrimLeadingSpace = separator, -1, separator != '\t'
	return r
}

// split returns the cells of one line.
func split(line string, separator rune) ([]string, error) {
	cells, err := newReader(withSingleSpaces(line, separator), separator).Read()
	if err != nil && !errors.Is(err, io.EOF) {
		return nil, errQuote
	}
	return trimAll(cells), nil
}

func trimAll(cells []string) []string {
	for i := range cells {
		cells[i] = strings.TrimSpace(cells[i])
	}
	return cells
}

package planfile

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
)

// readJSON reads the JSON form of a plan, which assigns shards to groups for flotilla shard move --file. It takes several
// values in a row, as jq prints them.
func (b *builder) readJSON(text string) error {
	decoder := json.NewDecoder(strings.NewReader(text))
	for {
		var value json.RawMessage
		err := decoder.Decode(&value)
		var syntax *json.SyntaxError
		switch {
		case errors.Is(err, io.EOF):
			return nil
		case errors.As(err, &syntax):
			line := strings.Count(text[:min(len(text), int(syntax.Offset))], "\n")
			return fmt.Errorf("line %d: %.40q is not valid JSON: %w", line+1, strings.Split(text, "\n")[line], err)
		case err != nil:
			return fmt.Errorf("it is not valid JSON: %w", err)
		}
		if err := b.readValue(value); err != nil {
			return err
		}
	}
}

func (b *builder) nextPlace() string { return fmt.Sprint("entry ", b.rows+1) }

// readValue accepts a list of entries, one entry, an object with such a list in "shards", or an object that maps shards to
// groups. The field "num" marks the output of flotilla config show, whose list is indexed by shard.
func (b *builder) readValue(value json.RawMessage) error {
	names, values, isObject := fieldsOf(value)
	if !isObject {
		return b.readList(value, false /* isIndexed */)
	}
	if _, err := findColumns(names); err == nil {
		return b.readEntry(value)
	}
	if i := slices.Index(names, "shards"); i >= 0 {
		return b.readList(values[i], slices.Contains(names, "num"))
	}
	for i, name := range names {
		if err := b.add(b.nextPlace(), name, cellOf(values[i])); err != nil {
			return err
		}
	}
	return nil
}

// readList reads a list of entries. If isIndexed is true, it is the list of a config, with the group of each shard.
func (b *builder) readList(value json.RawMessage, isIndexed bool) error {
	var entries []json.RawMessage
	if json.Unmarshal(value, &entries) != nil {
		return fmt.Errorf(`%.40q: want a list such as [{"shard": 7, "group": 3}]`, value)
	}
	for i, entry := range entries {
		var err error
		if isIndexed {
			err = b.add(b.nextPlace(), fmt.Sprint(i), cellOf(entry))
		} else {
			err = b.readEntry(entry)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// readEntry reads an object with a shard and a group, or a pair of them.
func (b *builder) readEntry(entry json.RawMessage) error {
	if names, values, isObject := fieldsOf(entry); isObject {
		cells := make([]string, len(values))
		for i, value := range values {
			cells[i] = cellOf(value)
		}
		c, err := findColumns(names)
		if err == nil {
			err = c.checkOthers(cells)
		}
		if err != nil {
			return fmt.Errorf("%s: %w", b.nextPlace(), err)
		}
		return b.add(b.nextPlace(), cells[c.shard], cells[c.group])
	}
	var pair []json.RawMessage
	if json.Unmarshal(entry, &pair) != nil || len(pair) != 2 {
		return fmt.Errorf(`%s: %.40q: want an object such as {"shard": 7, "group": 3}`, b.nextPlace(), entry)
	}
	return b.add(b.nextPlace(), cellOf(pair[0]), cellOf(pair[1]))
}

// fieldsOf returns the fields of an object in their order. Unlike a map, it keeps a name that occurs twice.
func fieldsOf(value json.RawMessage) (names []string, values []json.RawMessage, isObject bool) {
	decoder := json.NewDecoder(bytes.NewReader(value))
	if first, _ := decoder.Token(); first != json.Delim('{') {
		return nil, nil, false
	}
	for decoder.More() {
		name, err := decoder.Token()
		var field json.RawMessage
		if err != nil || decoder.Decode(&field) != nil {
			return nil, nil, false
		}
		names, values = append(names, fmt.Sprint(name)), append(values, field)
	}
	return names, values, true
}

// cellOf returns a value as the cell of a table would have it. A list of numbers is already a valid list of shards.
func cellOf(value json.RawMessage) string {
	var text string
	if json.Unmarshal(value, &text) != nil || text == "" {
		return string(value)
	}
	return text
}

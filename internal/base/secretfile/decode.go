package secretfile

import (
	"bytes"
	"encoding/binary"
	"errors"
	"slices"
	"strings"
	"unicode/utf16"
	"unicode/utf8"
)

var (
	errNotText = errors.New("is not UTF-8 text")
	errRTF     = errors.New("is an RTF document")
)

const bom = "\ufeff"

// Text returns the content of a file with a private key as UTF-8. Content that is not text remains as it is.
func Text(content []byte) []byte {
	if text, err := decode(content); err == nil {
		return []byte(text)
	}
	return content
}

// decode returns the text of a file, without a byte-order mark and with "\n" at the end of lines.
func decode(content []byte) (string, error) {
	text := string(content)
	if order := utf16ByteOrder(content); order != nil && len(content)%2 == 0 {
		text = fromUTF16(content, order)
		if strings.Contains(text, "\ufffd") {
			// The decoder has replaced invalid UTF-16.
			return "", errNotText
		}
	}
	text = strings.TrimPrefix(text, bom)
	switch {
	case !utf8.ValidString(text) || strings.Contains(text, "\x00"):
		return "", errNotText
	case strings.HasPrefix(text, `{\rtf`):
		return "", errRTF
	}
	return strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(text), nil
}

// utf16ByteOrder returns the byte order of a file in UTF-16, nil for others. Without a byte-order mark, only
// text in Latin letters is recognized: half of its bytes are 0.
func utf16ByteOrder(content []byte) binary.ByteOrder {
	switch {
	case bytes.HasPrefix(content, []byte("\xff\xfe")):
		return binary.LittleEndian
	case bytes.HasPrefix(content, []byte("\xfe\xff")):
		return binary.BigEndian
	case len(content) < 2:
		return nil
	}
	// hasNonZero[0] and hasNonZero[1] are true if a non-zero byte occurs at an even or an odd offset.
	var hasNonZero [2]bool
	for i, b := range content {
		hasNonZero[i%2] = hasNonZero[i%2] || b != 0
	}
	switch hasNonZero {
	case [2]bool{true, false}:
		return binary.LittleEndian
	case [2]bool{false, true}:
		return binary.BigEndian
	}
	return nil
}

func fromUTF16(content []byte, order binary.ByteOrder) string {
	units := make([]uint16, 0, len(content)/2)
	for pair := range slices.Chunk(content, 2) {
		units = append(units, order.Uint16(pair))
	}
	return string(utf16.Decode(units))
}

// toUTF16 encodes text as Windows does.
func toUTF16(text string) string {
	var b []byte
	for _, unit := range utf16.Encode([]rune(text)) {
		b = binary.LittleEndian.AppendUint16(b, unit)
	}
	return string(b)
}

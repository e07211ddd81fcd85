// Package saved encodes text in the ways in which editors and other applications save it. Only tests import it.
package saved

import (
	"encoding/binary"
	"strings"
	"unicode/utf16"
)

// Variants returns text as various editors would save it, keyed by a description. Lines in text must end with "\n".
func Variants(text string) map[string][]byte {
	windows := strings.ReplaceAll(text, "\n", "\r\n")
	return map[string][]byte{
		"plain":                      []byte(text),
		"without the last newline":   []byte(strings.TrimSuffix(text, "\n")),
		"Windows":                    []byte(windows),
		"Notepad":                    []byte("\ufeff" + windows),
		"PowerShell":                 UTF16(binary.LittleEndian, "\ufeff"+windows),
		"UTF-16, big-endian":         UTF16(binary.BigEndian, "\ufeff"+text),
		"a spreadsheet on a Mac":     []byte(strings.ReplaceAll(text, "\n", "\r")),
		"with a blank at the end":    []byte(strings.TrimSuffix(text, "\n") + " "),
		"with empty lines at an end": []byte(text + "\r\n \r\n"),
	}
}

// SecretVariants is like [Variants], but adds the forms that are accepted only for keys and passwords.
func SecretVariants(text string) map[string][]byte {
	variants := Variants(text)
	variants["UTF-16 without a mark"] = UTF16(binary.LittleEndian, string(variants["Windows"]))
	variants["big-endian without a mark"] = UTF16(binary.BigEndian, text)
	return variants
}

// UTF16 encodes text.
func UTF16(order binary.AppendByteOrder, text string) []byte {
	var b []byte
	for _, unit := range utf16.Encode([]rune(text)) {
		b = order.AppendUint16(b, unit)
	}
	return b
}

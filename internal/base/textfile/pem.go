package textfile

import (
	"bytes"
	"errors"
	"fmt"
	"strings"
)

// PlainPEM removes what editors add to PEM text. Content that is not text remains as it is: it may have a certificate in
// another format.
func PlainPEM(content []byte) ([]byte, error) {
	text, err := Decode(content)
	switch {
	case errors.Is(err, ErrRTF):
		return nil, fmt.Errorf("the file is %w", err)
	case err != nil:
		return content, nil
	}
	var plain bytes.Buffer
	for line := range strings.Lines(text) {
		// PEM does not allow spaces before its BEGIN and END lines.
		plain.WriteString(strings.TrimSpace(line) + "\n")
	}
	return plain.Bytes(), nil
}

// ReadPEM is like [Read], followed by [PlainPEM].
func ReadPEM(path string) ([]byte, error) {
	content, err := Read(path)
	if err != nil {
		return nil, err
	}
	return PlainPEM(content)
}

package wire

import (
	"encoding/binary"
	"io"
	"slices"
)

// Dialer is the kind of program that has opened a connection. A server must choose its flow-control windows before the
// first call reveals the user agent. So nodes identify themselves earlier, by the size of their own window.
type Dialer int

const (
	// OtherDialer does not use this package.
	OtherDialer Dialer = iota
	// FlotillaDialer is a Go client or a command.
	FlotillaDialer
	// NodeDialer uses NodeDialOptions.
	NodeDialer
)

// The beginning of an HTTP/2 connection; see RFC 9113, sections 3.4, 4.1 and 6.5.
const (
	prefaceText         = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
	frameHeaderBytes    = 9
	settingBytes        = 6
	initialWindowSizeID = 4
	// settingsMax is how many settings ReadPreface looks at.
	settingsMax = 16
)

// ReadPreface reads the first settings that a client sends. It returns the bytes that it has consumed.
func ReadPreface(r io.Reader) (Dialer, []byte, error) {
	preface := make([]byte, len(prefaceText)+frameHeaderBytes)
	text, frameHeader := preface[:len(prefaceText)], preface[len(prefaceText):]
	if _, err := io.ReadFull(r, text); err != nil {
		return OtherDialer, nil, err
	}
	if string(text) != prefaceText {
		// This is not HTTP/2. Leave the connection to gRPC, which responds before it closes it. From that response,
		// a TLS client can tell that the server does not use TLS.
		return OtherDialer, text, nil
	}
	if _, err := io.ReadFull(r, frameHeader); err != nil {
		return OtherDialer, nil, err
	}
	length := binary.BigEndian.Uint32(frameHeader) >> 8
	settings := make([]byte, min(length/settingBytes, settingsMax)*settingBytes)
	if _, err := io.ReadFull(r, settings); err != nil {
		return OtherDialer, nil, err
	}
	return dialerOf(settings), append(preface, settings...), nil
}

func dialerOf(settings []byte) Dialer {
	for setting := range slices.Chunk(settings, settingBytes) {
		if binary.BigEndian.Uint16(setting) != initialWindowSizeID {
			continue
		}
		switch binary.BigEndian.Uint32(setting[2:]) {
		case nodeWindowBytes:
			return NodeDialer
		case StreamWindowBytes:
			return FlotillaDialer
		}
	}
	return OtherDialer
}

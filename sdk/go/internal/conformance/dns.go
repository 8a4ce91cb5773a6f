package main

import (
	"bytes"
	"context"
	"encoding/binary"
	"net"
	"os"
)

// fakeDNS gives every name the address 127.0.0.1, and answers only while a file exists. Go does not call getaddrinfo,
// which the tests replace for the other languages.
func fakeDNS(file string) *net.Resolver {
	return &net.Resolver{PreferGo: true, Dial: func(context.Context, string, string) (net.Conn, error) {
		client, server := net.Pipe()
		if _, err := os.Stat(file); err == nil {
			go answerQuery(server)
		}
		return client, nil
	}}
}

// answerQuery speaks DNS as over TCP, where two bytes of length come before a message.
func answerQuery(conn net.Conn) {
	const headerBytes, typeA = 12, 1
	defer conn.Close()
	buffer := make([]byte, 512)
	if _, err := conn.Read(buffer); err != nil {
		return
	}
	query := buffer[2:]
	nameEnd := headerBytes + bytes.IndexByte(query[headerBytes:], 0) + 1
	response := query[:nameEnd+4]
	copy(response[2:], []byte{0x81, 0x80, 0, 1, 0, 0, 0, 0, 0, 0}) // No error, one question, no records.
	if binary.BigEndian.Uint16(query[nameEnd:]) == typeA {
		response[7] = 1 // One record, for the question's name.
		response = append(response, 0xc0, headerBytes, 0, typeA, 0, 1, 0, 0, 0, 0, 0, 4, 127, 0, 0, 1)
	}
	conn.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(response))), response...))
}

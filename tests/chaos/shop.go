// The programs of the chaos test's application. Each request looks up its backend, connects once and is not retried.
//
// A store answers GET with the IDs that it has. It answers POST ?read=A&write=B with two booleans: whether it has A,
// and whether it has synced B to its disk.
package main

import (
	"bufio"
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"log"
	"math/rand"
	"net"
	"net/http"
	"net/http/httputil"
	"os"
	"strconv"
	"sync"
	"syscall"
	"time"
)

const timeout = 10 * time.Second

func main() {
	switch os.Args[1] {
	case "web":
		http.Handle("/orders", serve(orders{}))
		http.HandleFunc("/subscribe", subscribe)
		http.HandleFunc("/publish", func(w http.ResponseWriter, r *http.Request) {
			if _, err := query(r.Context(), "NOTIFY news, '"+r.FormValue("message")+"'"); err != nil {
				http.Error(w, err.Error(), 503)
			}
		})
		http.HandleFunc("/heard", func(w http.ResponseWriter, _ *http.Request) {
			news.Lock()
			defer news.Unlock()
			fmt.Fprint(w, news.heard, news.losses)
		})
		go listen()
		http.Handle("/", &httputil.ReverseProxy{
			Director:  func(r *http.Request) { r.URL.Scheme, r.URL.Host = "http", r.URL.Path[1:] },
			Transport: &http.Transport{DialContext: dial, DisableKeepAlives: true},
		})
	case "pages":
		page := bytes.Repeat([]byte("page"), 4096)
		http.HandleFunc("/", func(w http.ResponseWriter, _ *http.Request) { w.Write(page) })
	case "files":
		http.Handle("/", serve(files{}))
	case "allocate": // Takes this many MiB, about 50 a second, and keeps them.
		count, _ := strconv.Atoi(os.Args[2])
		for ; count > 0; count-- {
			flags := syscall.MAP_PRIVATE | syscall.MAP_ANON
			block, err := syscall.Mmap(-1, 0, 1<<20, syscall.PROT_READ|syscall.PROT_WRITE, flags)
			if err != nil {
				log.Fatal(err)
			}
			for at := 0; at < len(block); at += 4096 {
				block[at] = 1
			}
			time.Sleep(20 * time.Millisecond)
		}
		time.Sleep(time.Hour)
		return
	case "connect":
		if _, err := net.DialTimeout("tcp", os.Args[2], timeout); err != nil {
			log.Fatal(err)
		}
		return
	}
	// Go's default keepalives would reveal a dead connection, which most programs do not notice.
	listener, err := (&net.ListenConfig{KeepAlive: -1}).Listen(context.Background(), "tcp", ":80")
	if err != nil {
		log.Fatal(err)
	}
	log.Fatal(http.Serve(listener, nil))
}

func dial(ctx context.Context, network, address string) (net.Conn, error) {
	name, port, _ := net.SplitHostPort(address)
	ips, err := new(net.Resolver).LookupIP(ctx, "ip4", name)
	if err != nil {
		return nil, err
	}
	return (&net.Dialer{KeepAlive: -1}).DialContext(ctx, network, net.JoinHostPort(ips[rand.Intn(len(ips))].String(), port))
}

type store interface {
	list(ctx context.Context) ([]string, error)
	// The result is empty if the read has failed.
	readAndWrite(ctx context.Context, read, write int, body []byte) (found string, err error)
}

func serve(s store) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		body, err := io.ReadAll(r.Body)
		if err != nil {
			http.Error(w, err.Error(), 400)
		} else if r.Method == "POST" {
			read, _ := strconv.Atoi(r.FormValue("read"))
			write, _ := strconv.Atoi(r.FormValue("write"))
			found, err := s.readAndWrite(r.Context(), read, write, body)
			fmt.Fprintln(w, found, err == nil, err)
		} else if ids, err := s.list(r.Context()); err != nil {
			http.Error(w, err.Error(), 503)
		} else {
			for _, id := range ids {
				fmt.Fprintln(w, id)
			}
		}
	}
}

type files struct{}

func isIntact(id string) (bool, error) {
	content, err := os.ReadFile("/files/" + id)
	if os.IsNotExist(err) {
		return false, nil
	}
	return bytes.Equal(content, bytes.Repeat([]byte(fmt.Sprintf("%8s", id)), 512)), err
}

func (files) list(context.Context) (ids []string, err error) {
	entries, err := os.ReadDir("/files")
	for _, entry := range entries {
		if intact, err := isIntact(entry.Name()); err != nil {
			return nil, err
		} else if intact {
			ids = append(ids, entry.Name())
		}
	}
	return ids, err
}

func (files) readAndWrite(_ context.Context, read, write int, body []byte) (string, error) {
	found, err := isIntact(strconv.Itoa(read))
	if err != nil {
		return "", err
	}
	file, err := os.OpenFile(fmt.Sprint("/files/", write), os.O_CREATE|os.O_WRONLY|os.O_SYNC, 0o644)
	if err == nil {
		defer file.Close()
		_, err = file.Write(body)
	}
	return fmt.Sprint(found), err
}

type orders struct{}

func (orders) list(ctx context.Context) ([]string, error) {
	return query(ctx, "SELECT id FROM orders")
}

func (orders) readAndWrite(ctx context.Context, read, write int, _ []byte) (string, error) {
	const sql = "SELECT (count(*) > 0)::text FROM orders WHERE id = %d; INSERT INTO orders VALUES (%d)"
	rows, err := query(ctx, fmt.Sprintf(sql, read, write))
	return append(rows, "")[0], err
}

// query runs a transaction in PostgreSQL's simple query protocol. Each row must have one column.
func query(ctx context.Context, sql string) (rows []string, err error) {
	connection, err := dial(ctx, "tcp", "db:5432")
	if err != nil {
		return nil, err
	}
	defer connection.Close()
	connection.SetDeadline(time.Now().Add(timeout))
	if _, err := io.WriteString(connection, startup+message("Q", sql+"\x00")+message("X", "")); err != nil {
		return nil, err
	}
	reader := bufio.NewReader(connection)
	for ready := 0; ready < 2; { // The server is ready after the startup, and again after the commit.
		kind, body, err := receive(reader)
		if err != nil {
			return rows, err
		}
		switch kind {
		case 'D':
			rows = append(rows, string(body[6:]))
		case 'E':
			return rows, fmt.Errorf("%s", bytes.ReplaceAll(body, []byte{0}, []byte(" ")))
		case 'Z':
			ready++
		}
	}
	return rows, nil
}

var startup = message("", "\x00\x03\x00\x00user\x00postgres\x00\x00")

func message(kind, body string) string {
	return string(binary.BigEndian.AppendUint32([]byte(kind), uint32(len(body)+4))) + body
}

func receive(reader io.Reader) (kind byte, body []byte, err error) {
	var header [5]byte
	if _, err = io.ReadFull(reader, header[:]); err == nil {
		body = make([]byte, binary.BigEndian.Uint32(header[1:])-4)
		_, err = io.ReadFull(reader, body)
	}
	return header[0], body, err
}

// The last message from the database, the times at which the subscription was lost, and the subscribers outside.
var news = struct {
	sync.Mutex
	heard, losses string
	subscribers   []net.Conn
}{heard: "nothing"}

func subscribe(w http.ResponseWriter, _ *http.Request) {
	if connection, _, err := w.(http.Hijacker).Hijack(); err == nil {
		news.Lock()
		defer news.Unlock()
		news.subscribers = append(news.subscribers, connection)
	}
}

// listen subscribes to the database. It then sends nothing, and connects again only after an error.
func listen() {
	for ; ; time.Sleep(250 * time.Millisecond) {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		connection, err := dial(ctx, "tcp", "db:5432")
		cancel()
		if err == nil {
			relay(connection)
			connection.Close()
		}
	}
}

func relay(database net.Conn) {
	_, err := io.WriteString(database, startup+message("Q", "LISTEN news\x00"))
	for isSubscribed := false; err == nil; {
		var kind byte
		var body []byte
		kind, body, err = receive(database)
		isSubscribed = isSubscribed || kind == 'C'
		news.Lock()
		if err != nil && isSubscribed {
			news.losses += fmt.Sprintf(" %.3f", float64(time.Now().UnixMilli())/1000)
		} else if err == nil && kind == 'A' {
			news.heard = string(bytes.Split(body[4:], []byte{0})[1])
			for _, subscriber := range news.subscribers {
				fmt.Fprintln(subscriber, news.heard)
			}
		}
		news.Unlock()
	}
}

// Takes a lock, and adds 1 to a key 100 times. Usage: go run client.go URL...
package main

import (
	"crypto/rand"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
)

var (
	nodes   = os.Args[1:]
	current atomic.Int64
	// Longer than a node's timeout of 2 s plus the wait for a lock.
	client = http.Client{Timeout: 5 * time.Second}
)

type response struct {
	status       int
	etag, body   string
	sent         time.Time
	Code         string `json:"code"`
	Retryable    bool   `json:"retryable"`
	WaitedMs     int64  `json:"waited_ms"`
	TTLMs        int64  `json:"ttl_ms"`
	RenewAfterMs int64  `json:"renew_after_ms"`
}

// send repeats a request at one node after another. A write needs an Idempotency-Key, unless it is for a lock.
func send(method, path, body string, header http.Header) response {
	for start := time.Now(); time.Since(start) < 5*time.Minute; time.Sleep(100 * time.Millisecond) {
		node := current.Load()
		request, err := http.NewRequest(method, nodes[node]+path, strings.NewReader(body))
		check(err == nil, err)
		request.Header = header
		result := response{sent: time.Now()}
		if reply, err := client.Do(request); err == nil {
			bytes, err := io.ReadAll(reply.Body)
			reply.Body.Close()
			result.status, result.etag, result.body = reply.StatusCode, reply.Header.Get("ETag"), string(bytes)
			if result.status >= 400 || strings.HasPrefix(path, "/locks/") {
				json.Unmarshal(bytes, &result)
			}
			// A server error without a code comes from a proxy.
			if err == nil && !result.Retryable && (result.status < 500 || result.Code != "") {
				return result
			}
		}
		current.CompareAndSwap(node, (node+1)%int64(len(nodes)))
	}
	panic("no node has responded, so the outcome is unknown")
}

// update replaces a value with change(value), exactly once. An absent key has the value "".
func update(path string, change func(string) string) {
	for {
		read := send("GET", path, "", http.Header{})
		check(read.status == 200 || read.status == 404, read.body)
		if read.status == 404 {
			read.body = ""
		}
		written := send("PUT", path, change(read.body), http.Header{"If-Match": {read.etag}, "Idempotency-Key": {rand.Text()}})
		if written.status != 412 {
			check(written.status < 300, written.body)
			return
		}
	}
}

// withLock runs work, which must stop as soon as isHeld returns false.
func withLock(key string, work func(isHeld func() bool)) {
	lock := fmt.Sprintf(`{"key": %q, "holder": %q`, key, rand.Text())
	defer send("POST", "/locks/release", lock+"}", http.Header{})
	lease := send("POST", "/locks/acquire", lock+`, "ttl": "15s", "wait": "2s", "keep_place": true}`, http.Header{})
	check(lease.status == 200, lease.body)
	var end atomic.Pointer[time.Time]
	extend := func(lease response) {
		next := lease.sent.Add(time.Duration(lease.WaitedMs+lease.TTLMs) * time.Millisecond)
		end.Store(&next)
	}
	extend(lease)
	go func() {
		// The release also ends this loop. A refusal has no ttl_ms, so it ends the lease.
		for lease.status == 200 {
			time.Sleep(time.Duration(lease.RenewAfterMs) * time.Millisecond)
			lease = send("POST", "/locks/renew", lock+`, "ttl": "15s"}`, http.Header{})
			extend(lease)
		}
	}()
	work(func() bool { return time.Now().Before(*end.Load()) })
}

func check(holds bool, problem any) {
	if !holds {
		log.Panic(problem)
	}
}

func main() {
	withLock("strong/job", func(isHeld func() bool) {
		for range 100 {
			check(isHeld(), "the lock is lost")
			update("/kv/strong/count", func(value string) string {
				count, _ := strconv.Atoi(value)
				return strconv.Itoa(count + 1)
			})
		}
	})
}

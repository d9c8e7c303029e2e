// Runs one job of `serverless.js`: starts the WebAssembly with the job as its standard input, and posts
// `{isOk, output, crash}`. It has only those functions of WASI 0.2 that the program calls; any other one throws.
//
// Results are laid out by the canonical ABI: a function writes them at its last argument, a variant's tag first.
// https://github.com/WebAssembly/component-model/blob/main/design/mvp/CanonicalABI.md

const [STDIN, STDOUT, STDERR] = [1, 2, 3];
const [OK, ERROR] = [0, 1];
const STREAM_CLOSED = 1;
const WRITE_BYTES_MAX = 1 << 20;

/** As on the server, because a shared address can ask for any run. */
const OUTPUT_BYTES_MAX = 64 << 20;

/** How much of the end of standard error explains a crash, in characters. */
const CRASH_MAX = 400;

/** The program has called `exit` with an error. */
const FAILED = new Error('the program failed');

async function run(program, job) {
  let exports;
  let writtenBytes = 0;
  let input = new TextEncoder().encode(job);
  const written = { [STDOUT]: [], [STDERR]: [] };
  // A view is valid only until the memory grows.
  const bytes = (at, length) => new Uint8Array(exports.memory.buffer, at >>> 0, length);
  const put = (at, ...words) => new Uint32Array(exports.memory.buffer, at >>> 0, words.length).set(words);
  const none = (result) => bytes(result, 1).fill(0);
  const functions = {
    'environment get-environment': (result) => put(result, 0, 0),
    'exit exit-with-code': () => {
      throw FAILED;
    },
    'insecure-seed insecure-seed': (result) => crypto.getRandomValues(bytes(result, 16)),
    'monotonic-clock now': () => BigInt(Math.round(performance.now() * 1e6)),
    'stdin get-stdin': () => STDIN,
    'stdout get-stdout': () => STDOUT,
    'stderr get-stderr': () => STDERR,
    'terminal-stdin get-terminal-stdin': none,
    'terminal-stdout get-terminal-stdout': none,
    'terminal-stderr get-terminal-stderr': none,
    'streams [method]input-stream.read': (_, most, result) => {
      if (!input.length) return put(result, ERROR, STREAM_CLOSED);
      const part = input.subarray(0, Number(most));
      const at = exports.cabi_realloc(0, 0, 1, part.length);
      bytes(at, part.length).set(part);
      input = input.subarray(part.length);
      put(result, OK, at, part.length);
    },
    'streams [method]output-stream.check-write': (_, result) => put(result, OK, 0, WRITE_BYTES_MAX, 0),
    'streams [method]output-stream.write': (stream, at, length, result) => {
      writtenBytes += length;
      if (writtenBytes > OUTPUT_BYTES_MAX) throw new Error(`its output exceeds ${OUTPUT_BYTES_MAX >> 20} MiB`);
      written[stream].push(bytes(at, length).slice());
      put(result, OK);
    },
    'streams [method]output-stream.blocking-flush': (_, result) => put(result, OK),
    // Every stream is always ready.
    'streams [method]input-stream.subscribe': (stream) => stream,
    'streams [method]output-stream.subscribe': (stream) => stream,
    'poll [method]pollable.block': () => {},
  };
  const imports = {};
  for (const { module, name } of WebAssembly.Module.imports(program)) {
    const missing = () => {
      if (!name.startsWith('[resource-drop]')) throw new Error(`a browser has no ${name} of ${module}`);
    };
    imports[module] ??= {};
    imports[module][name] = functions[`${module.replace(/^.*\/|@.*$/g, '')} ${name}`] ?? missing;
  }
  let failure;
  try {
    ({ exports } = await WebAssembly.instantiate(program, imports));
    if (exports['wasi:cli/run@0.2.12#run']() !== OK) throw FAILED;
  } catch (error) {
    failure = error;
  }
  const [output, errors] = await Promise.all([STDOUT, STDERR].map((stream) => new Blob(written[stream]).text()));
  // A refused job fails with its reason as the output.
  const isCrash = failure && !(failure === FAILED && output);
  return { isOk: !failure, output, crash: isCrash && `${failure.message ?? failure} ${errors.slice(-CRASH_MAX)}`.trim() };
}

self.onmessage = async ({ data }) => self.postMessage(await run(data.program, data.job));

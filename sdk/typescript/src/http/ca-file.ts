// Follows the changes of a file with CA certificates. Loading this module must load no Node.js module.

/** Returns a function that reads the file again, and returns its last valid content. A pipe is read only once. */
export function openCaFile(name: string, directory: string): () => string {
  const { X509Certificate } = process.getBuiltinModule('node:crypto');
  const { existsSync, readFileSync, statSync } = process.getBuiltinModule('node:fs');
  const { resolve } = process.getBuiltinModule('node:path');
  // A program may enter the file's directory after making its client. Plain JavaScript may pass a file URL.
  const path = typeof name === 'string' ? ([resolve(directory, name), resolve(name)].find(existsSync) ?? name) : name;
  let ca = readFileSync(path, 'utf8');
  if (!ca.includes('-----BEGIN CERTIFICATE-----')) throw new TypeError(`${name} has no PEM certificate`);
  return () => {
    try {
      const content = statSync(path).isFile() ? readFileSync(path, 'utf8') : ca;
      if (content !== ca) {
        // This throws for invalid content, which `node:tls` would silently ignore.
        new X509Certificate(content);
        ca = content;
      }
    } catch {
      // The file may be half written or gone, or the process may have dropped its privileges.
    }
    return ca;
  };
}

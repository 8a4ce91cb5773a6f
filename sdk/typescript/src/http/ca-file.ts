// Follows the changes of a file with CA certificates. Loading this module must load no Node.js module.

/** Returns a function that reads the file again, and returns its last valid content. A pipe is read only once. */
export async function openCaFile(name: string, directory: string): Promise<() => string> {
  const [{ X509Certificate }, { existsSync, readFileSync, statSync }, { resolve }] = await Promise.all([
    import('node:crypto'),
    import('node:fs'),
    import('node:path'),
  ]);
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
